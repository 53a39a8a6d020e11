package source

import "time"

const (
	// maxEndpoints is more than any etcd has members. A call may have to try them all.
	maxEndpoints = 16

	// failoverTimeout is how long a member may take for a small request if another member is left
	// to try, and lastTimeout if none is.
	failoverTimeout = 2 * time.Second
	lastTimeout     = 5 * time.Second
	// If the caller's own deadline ends a call, the member gets the blame only if the call has
	// waited for at least suspectAfter.
	suspectAfter = 500 * time.Millisecond
	// If a connection has been silent for longer than confirmAfter, a write is preceded by a read.
	// A read that meets a hung member can be repeated elsewhere, which a write cannot.
	confirmAfter = 3 * time.Second
	// writeTimeout is above the 7 s after which etcd gives up a request by default.
	writeTimeout = 15 * time.Second
	// transferTimeout bounds a large answer, or a chunk of a snapshot, on a slow link.
	transferTimeout = 20 * time.Second
	// siteTimeout bounds the description of a cluster. It is above the 7 s after which a node
	// without a quorum says so.
	siteTimeout = 10 * time.Second
	// scanTimeout bounds work for which a member reads its whole database: a hash, or the file that
	// flotilla builds for a snapshot.
	scanTimeout = 10 * time.Minute

	// By default, etcd disconnects a client that pings more often than every 5 s, or without an
	// open stream.
	pingAfter   = 10 * time.Second
	pingTimeout = 5 * time.Second
	// alertWait is how long a failed write waits for the TLS alert that explains it.
	alertWait = 200 * time.Millisecond

	// rereadAfter is how long credentials are used before their files are checked again.
	rereadAfter = 2 * time.Second
	// rereadWait is how long other calls wait for that check. On a hung disk, they then go on with
	// the old credentials.
	rereadWait = 500 * time.Millisecond
	// renewalGrace is how long the old credentials stay in use while the files are invalid, as
	// between a new key and its certificate.
	renewalGrace = 3 * time.Second
	// loginBackoff is the backoff between logins that are unlikely to help. Each costs the source a
	// bcrypt hash.
	loginBackoff = 2 * time.Second
	// maxFileBytes bounds a file of credentials.
	maxFileBytes = 1 << 20

	// authStaysOn is how long a connection relies on having seen Auth on. It outlasts the time
	// between two polls, and is too short for an operator to turn Auth off and roll a member back
	// to etcd 3.4.
	authStaysOn = 15 * time.Second

	// probeRetry is the wait before a probe asks a member again.
	probeRetry = time.Second
	// readTimeout is how long a probe waits for the files of credentials.
	readTimeout = 2 * time.Second
	// forgetAfter is how long a Prober keeps what nobody asks for.
	forgetAfter = 15 * time.Minute

	// streamWindow is what gRPC buffers of a stream that is not being read. It allows 20 MiB/s at a
	// round trip of 100 ms.
	streamWindow = 2 << 20
	connWindow   = 8 << 20
	// messageCopies is how often a message is in memory: encoded and decoded.
	messageCopies = 2
	// eventBytes is the memory of a decoded event, apart from its key and value.
	eventBytes = 256
	// nextResponseBytes is the memory that an account must have free before a watch reads on.
	nextResponseBytes = 16 << 10
	// maxQuotedBytes bounds the text of a server in an error.
	maxQuotedBytes = 300

	// parallelCalls bounds the calls or streams that one operation has open.
	parallelCalls = 16
	// renewalsPerStream is how many keep-alives are sent before their answers are read. They fit
	// into any flow control window.
	renewalsPerStream = 128
)
