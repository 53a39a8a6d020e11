package client

import "time"

// Limits of a client, with the reason of each.
const (
	// window is how far a session's writes may run ahead of its oldest unfinished one. It is half
	// of kv.MaxWindow, so that limit is never reached.
	window = 2048
	// maxFirstSequence bounds a session's random first sequence. The range makes collisions
	// improbable and is far from overflow.
	maxFirstSequence = 1 << 62
	// maxBacklogBytes bounds what waits to be written to one node: a few writes of the
	// largest values.
	maxBacklogBytes = 16 << 20
	// maxPeers bounds the addresses a client remembers: twice the nodes tested.
	maxPeers = 256

	// initialPacketSize is the smallest that QUIC allows. It fits a path with an MTU of 1,280
	// bytes, as tunnels have.
	initialPacketSize = 1200

	// minTryTime is the minimum time that must be left before a refused change is tried again. A
	// try that the deadline cuts off would turn a clear refusal into an unknown outcome.
	minTryTime = 200 * time.Millisecond
	// avoidDuration is how long other nodes are preferred to one that could not help: several
	// elections.
	avoidDuration = 5 * time.Second
	// surveyTimeout is how long the other endpoints are waited for when one knows no leader. Dead
	// ones use all of it.
	surveyTimeout = time.Second
	// tokenTimeout is how long one node may take to make a join token when another one has refused.
	tokenTimeout = time.Second
	// attemptTimeout bounds one try at one node, so that a request stuck there is tried elsewhere.
	attemptTimeout = 5 * time.Second
	// dialTimeout bounds a connection attempt: handshake and hello.
	dialTimeout = 3 * time.Second
	// firstTimeout is how long Dial waits for one endpoint before it turns to the next; it doubles
	// each time. The earlier dial continues in the background. Most networks answer within
	// this time.
	firstTimeout = 250 * time.Millisecond
	// writeTimeout bounds one write: a node that takes nothing for so long counts as dead.
	writeTimeout = 10 * time.Second
	// slowAfter is how long a call waits before another node is asked for its group's leader: far
	// longer than an answer takes, far shorter than an election. watchInterval is how often calls
	// are checked.
	slowAfter     = 300 * time.Millisecond
	watchInterval = 100 * time.Millisecond
	// idleTimeout closes a connection to a silent node; keepAlive keeps an idle one open. Pending
	// calls react sooner, after slowAfter.
	idleTimeout = 2 * time.Second
	keepAlive   = 600 * time.Millisecond

	// exportTimeout is how long an export may receive nothing. Nodes send a keep-alive every
	// second, and an election is over by then.
	exportTimeout = 30 * time.Second
	// maxDiskFaults is how often one node may refuse a file because of its disk. The other nodes
	// are tried in between.
	maxDiskFaults = 3
	// exportTries bounds the broken snapshots of one export. Each try starts from the beginning.
	exportTries = 10

	// firstBackoff to maxBackoff is the backoff between tries of one request: an election can take
	// a second or two.
	firstBackoff = 5 * time.Millisecond
	maxBackoff   = 250 * time.Millisecond
	// firstRedial to maxRedial is the backoff between connection attempts to one address.
	firstRedial = 20 * time.Millisecond
	maxRedial   = time.Second

	// refreshInterval is the interval between routine refreshes of the routes. refreshGap to
	// maxRefreshGap is the minimum time between two refreshes: the routes of 10,000 groups take 100
	// KiB, and all clients ask while a group has no leader.
	refreshInterval = 15 * time.Second
	refreshGap      = 50 * time.Millisecond
	maxRefreshGap   = time.Second
	// closeTimeout bounds closing the sessions when the client closes.
	closeTimeout = 300 * time.Millisecond
)
