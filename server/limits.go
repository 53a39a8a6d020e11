package server

import (
	"time"

	"flotilla/client/protocol"
)

// Limits of a server, with the reason for each.
const (
	// idleWorkers is how many goroutines wait for the next request rather than end.
	idleWorkers = 2048
	// minLeaderBackoff to maxLeaderBackoff is the backoff between tries without a leader. A new
	// leader is known within a heartbeat.
	minLeaderBackoff = 5 * time.Millisecond
	maxLeaderBackoff = 100 * time.Millisecond
	// idleAfter is how long a native connection must have been unused before another can take
	// its place.
	idleAfter = time.Second
	// httpTimeout bounds the work on one HTTP request.
	httpTimeout = 10 * time.Second

	// maxBody bounds the body of an HTTP request: one value.
	maxBody = protocol.MaxValueBytes
	// bodyBytes bounds the large bodies of all HTTP requests together, and likewise those of all
	// answers.
	bodyBytes = 32 << 20
	// smallBody is the size up to which a body never waits for others. The limit on connections
	// bounds their sum.
	smallBody = 16 << 10
	// listedAtOnce is how many groups one listing asks at a time. Each answers with up to 1 MiB.
	listedAtOnce = 4
	// maxListedBytes bounds the keys of one page. JSON makes them up to six times as long.
	maxListedBytes = 256 << 10
	// maxPath bounds the key in a URL: every byte may be percent-encoded.
	maxPath = 3 * protocol.MaxKeyBytes
)

// limits are the limits of which tests use smaller ones. defaultLimits explains them.
type limits struct {
	conns, inFlight, workers   int
	requestBytes               int64
	replyBytes, hardReply      int
	helloTimeout, writeTimeout time.Duration
	leaderWait                 time.Duration
	exports                    int64
	exportBytes                int
	exportKeepAlive            time.Duration
}

func defaultLimits() limits {
	return limits{
		// Native connections: each costs two goroutines and up to 16 MiB of replies not read.
		conns: 512,
		// The requests of one connection that are in progress: twice a client's window.
		inFlight: 4096,
		// The requests in progress of all connections: a goroutine each, 8 KiB and a command.
		workers: 16_384,
		// The commands of one connection that are in progress. Above it the connection is not read,
		// so QUIC's flow control slows the client down.
		requestBytes: 16 << 20,
		// A client's unread replies. Above it, gets and scans are refused as overload.
		replyBytes: 8 << 20,
		// The backlog at which a client is cut off, because it does not even read its refusals.
		hardReply: 16 << 20,
		// How long a fresh connection may stay silent; it costs a goroutine until then.
		helloTimeout: 5 * time.Second,
		// One write to a client: one that reads nothing for so long is cut off.
		writeTimeout: 10 * time.Second,
		// The default of Config.LeaderWait: three default election timeouts.
		leaderWait: 3 * time.Second,
		// Concurrent exports. Each writes a snapshot to disk and reads it back.
		exports: 2,
		// The bytes of an export that wait to be sent.
		exportBytes: 4 * protocol.MaxPieceBytes,
		// The interval between keep-alives while an export has no data to send.
		exportKeepAlive: time.Second,
	}
}
