package source

import "time"

// These are the timeouts and limits of this package, which is a client of a source: the cluster of
// etcd or flotilla that a keyspace follows. A member is one server of the source. A call tries one
// member after the other until one answers. The credentials for the source are read from files,
// which may be replaced at any time.
const (
	// maxEndpoints is the maximum number of addresses of one source. No etcd cluster has that many
	// members. The limit exists because a call may have to try every address.
	maxEndpoints = 16

	// minProgress is the number of bytes by which a connection moves (see flow). Most time limits
	// below stand still while it does (see isPatient). It is less than a full packet of TCP.
	minProgress = 1 << 10
	// framingBytes is more than gRPC, HTTP/2 and TLS add to a small message. To a large one they
	// add less than one byte in framingShare.
	framingBytes = 256
	framingShare = 256
	// stallAfter is how long a connection may neither answer nor move before it is replaced.
	stallAfter = 5 * time.Second

	// failoverTimeout is the time limit for a small request if another member is left to try.
	// lastTimeout is the limit at the last member.
	failoverTimeout = 2 * time.Second
	lastTimeout     = 5 * time.Second
	// A member that fails a call becomes suspect, so that later calls begin at another member. If
	// the call ended because of the caller's own deadline, the member becomes suspect only if the
	// call had waited for at least suspectAfter.
	suspectAfter = 500 * time.Millisecond
	// If a connection has been silent for longer than confirmAfter, a write is preceded by a read,
	// to confirm that the member still answers. If the member hangs, the read can be repeated at
	// another member, whereas the write could not.
	confirmAfter = 3 * time.Second
	// writeTimeout is the time limit for a write. It exceeds the 7 s after which etcd, by default,
	// fails a request itself.
	writeTimeout = 15 * time.Second
	// transferTimeout is the time limit for a large answer or a chunk of a snapshot. It allows for
	// a member that needs time to read it.
	transferTimeout = 20 * time.Second
	// siteTimeout is the time limit for asking a flotilla cluster to describe itself
	// (ops.SiteMethod). It exceeds the 7 s after which a node answers that it has no quorum.
	siteTimeout = 10 * time.Second
	// scanTimeout is the time limit for a request that makes a member read its whole database. That
	// is a request for a hash, or for a snapshot, whose file flotilla must first build.
	scanTimeout = 10 * time.Minute

	// pingAfter is the silence after which gRPC pings a member, and pingTimeout is how long it
	// waits for the reply. By default, etcd disconnects a client that pings more often than every 5
	// s, or that pings without having a stream open.
	pingAfter   = 10 * time.Second
	pingTimeout = 5 * time.Second
	// alertWait is how long a failed write to the socket waits for a TLS alert that may explain the
	// failure.
	alertWait = 200 * time.Millisecond

	// rereadAfter is how long credentials are used before their files are checked again.
	rereadAfter = 2 * time.Second
	// rereadWait is how long other calls wait for that check. On a hung disk, they then go on with
	// the old credentials.
	rereadWait = 500 * time.Millisecond
	// renewalGrace is how long the old credentials stay in use while the files are invalid. That
	// happens during a renewal, when the key has been replaced and the certificate not yet.
	renewalGrace = 3 * time.Second
	// loginBackoff is the minimum time between logins that are unlikely to help, as after a refused
	// password. Each login costs the source a bcrypt hash.
	loginBackoff = 2 * time.Second
	// maxFileBytes is the maximum size of a file of credentials.
	maxFileBytes = 1 << 20

	// authStaysOn is how long a connection assumes that the source's authentication (Auth) is still
	// on after it has seen it on. This matters because the call AuthStatus crashes a member of etcd
	// 3.4, and a member can be rolled back to 3.4 only while Auth is off. The value is longer than
	// the time between two polls of the Auth state, and too short for an operator to turn Auth off
	// and roll a member back.
	authStaysOn = 15 * time.Second

	// probeRetry is how long a probe waits before it asks a member again. A probe checks which
	// members of a source this node can reach.
	probeRetry = time.Second
	// readTimeout is a probe's time limit for reading the files of credentials.
	readTimeout = 2 * time.Second
	// forgetAfter is how long a Prober keeps its results for a source or an address that is not
	// probed again.
	forgetAfter = 15 * time.Minute

	// streamWindow is the number of bytes that gRPC buffers for a stream that is not being read. It
	// allows 20 MiB/s at a round trip of 100 ms. connWindow is the same for a whole connection.
	streamWindow = 2 << 20
	connWindow   = 8 << 20
	// messageCopies is the number of copies of a received message in memory: one encoded and one
	// decoded.
	messageCopies = 2
	// eventBytes is the memory that a decoded event occupies, apart from its key and value.
	eventBytes = 256
	// nextResponseBytes is the memory that must be free in the keyspace's budget before a watch
	// reads its next response.
	nextResponseBytes = 16 << 10
	// maxQuotedBytes is the maximum length of a server's text that is quoted in an error.
	maxQuotedBytes = 300

	// parallelCalls is the maximum number of calls or streams that one operation has open.
	parallelCalls = 16
	// renewalsPerStream is the number of lease keep-alives that are sent before their answers are
	// read. That many fit into any flow control window, so sending them cannot block.
	renewalsPerStream = 128
)
