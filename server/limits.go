package server

import (
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/format/kvwire"
)

// These are the limits of a Server, with the reason for each. A Server has two kinds of clients.
// Native clients use flotilla's own protocol over QUIC, and each of their requests runs on a worker
// goroutine from a pool. The other clients use HTTP.
const (
	// idleWorkers is the maximum number of workers that wait for a request. Any further worker
	// exits when it has finished its request.
	idleWorkers = 2048
	// While a request's group has no leader, the request is retried after a delay that grows from
	// minLeaderBackoff to maxLeaderBackoff. A longer delay is pointless, because a node learns of a
	// new leader within one heartbeat interval.
	minLeaderBackoff = 5 * time.Millisecond
	maxLeaderBackoff = 100 * time.Millisecond
	// idleAfter is how long a native connection must have been unused before the server may close
	// it to make room for a new connection.
	idleAfter = time.Second
	// httpTimeout is the time limit for handling one HTTP request.
	httpTimeout = 10 * time.Second

	// maxBody is the maximum size of an HTTP request's body, which holds one value.
	maxBody = kvwire.MaxValueBytes
	// bodyBytes is the memory for the large bodies of all HTTP requests together. The large bodies
	// of all responses have a separate budget of the same size.
	bodyBytes = 32 << 20
	// smallBody is the size up to which a body does not count against bodyBytes, and so never waits
	// for memory. The total size of small bodies is bounded by the limit on connections.
	smallBody = 16 << 10
	// listedAtOnce is the number of groups that a request to list keys queries concurrently. Each
	// group answers with up to 1 MiB.
	listedAtOnce = 4
	// maxListedBytes is the maximum total size of the keys in one page of such a list. Escaping in
	// JSON makes them up to six times as long.
	maxListedBytes = 256 << 10
	// maxPath is the maximum length of a key in a URL. Percent-encoding may turn each byte of the
	// key into three.
	maxPath = 3 * kvwire.MaxKeyBytes
)

// limits holds the limits that tests need to lower. defaultLimits explains each field.
type limits struct {
	conns, inFlight, workers   int
	requestBytes               int64
	replyBytes, hardReplyBytes int
	helloTimeout, writeTimeout time.Duration
	pausedConns                int
	maxPause                   time.Duration
	leaderWait                 time.Duration
	exports, exportTurns       int64
	exportBytes                int
	exportKeepAlive            time.Duration
}

func defaultLimits() limits {
	return limits{
		// The number of native connections. Each costs two goroutines, and up to 16 MiB for replies
		// that the client has not read.
		conns: 512,
		// The number of requests in progress on one connection. It is twice the number that package
		// client keeps in flight.
		inFlight: 4096,
		// The number of requests in progress on all connections. Each costs a goroutine of 8 KiB,
		// and the memory of its command.
		workers: 16_384,
		// The total size of the requests in progress on one connection. At this limit the server
		// stops reading the connection, so QUIC's flow control slows the client down.
		requestBytes: 16 << 20,
		// The size of a client's unread replies above which its gets and scans are refused with an
		// overload error.
		replyBytes: 8 << 20,
		// The size of a client's unread replies at which it is disconnected. Such a client does not
		// even read the overload errors.
		hardReplyBytes: 16 << 20,
		// How long a new connection may take to send its first message. It occupies a goroutine
		// meanwhile.
		helloTimeout: 5 * time.Second,
		// A client that reads next to nothing of its replies for this long is disconnected, unless
		// it gets a file. Then it counts as paused.
		writeTimeout: 10 * time.Second,
		// The number of paused clients. Each holds up to 1.5 MiB of replies, and one of the
		// exports. So half of those are always left for clients that read.
		pausedConns: 16,
		// How long a client may pause. Its snapshot takes disk space meanwhile.
		maxPause: time.Hour,
		// The default of Config.LeaderWait: three default election timeouts.
		leaderWait: 3 * time.Second,
		// The number of concurrent exports. Most of them wait for their group's quorum or for a
		// turn, which costs two goroutines each.
		exports: 32,
		// The number of exports that may write a group's snapshot to disk, and read it back to send
		// it to a client.
		exportTurns: 2,
		// The size of a connection's unsent output at which an export waits before it adds more.
		exportBytes: 4 * protocol.MaxPieceBytes,
		// The interval between keep-alives while an export has no data to send.
		exportKeepAlive: time.Second,
	}
}
