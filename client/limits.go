package client

import "time"

// These are the limits and timeouts of a client, each with the reason for its value. A "try" is one
// attempt to send a request to one node.
const (
	// A session numbers its writes with consecutive sequence numbers, so that a repeated write is
	// applied only once. window is how far those numbers may run ahead of the oldest unfinished
	// write. It is half of kv.MaxWindow, the limit at the nodes, which is therefore never reached.
	window = 2048
	// maxFirstSequence bounds the random sequence number with which a session begins. The range is
	// large enough to make collisions improbable, and far from overflow.
	maxFirstSequence = 1 << 62
	// maxBacklogBytes bounds the bytes that wait to be sent to one node. It has room for a few
	// writes of the largest values.
	maxBacklogBytes = 16 << 20
	// maxPeers bounds the node addresses that a client remembers. It is twice the size of the
	// largest cluster that was tested.
	maxPeers = 256

	// minTryTime is the minimum time that must be left until the deadline for a refused change to
	// be tried again. A try that the deadline cuts off would turn a clear refusal into an unknown
	// outcome.
	minTryTime = 200 * time.Millisecond
	// avoidDuration is how long the client prefers other nodes after a node could not serve a
	// request. It is long enough for several elections.
	avoidDuration = 5 * time.Second
	// bestViewTimeout is how long the client waits for the other endpoints when the first to answer
	// knows no leader. If an endpoint is dead, the wait takes that whole time.
	bestViewTimeout = time.Second
	// preflightPatience is how long an address may stay silent before a preflight check takes its
	// node for dead. A handshake over a path of 80 ms can lose two packets in that time. Every
	// recovery waits this long twice.
	preflightPatience = time.Second
	// tokenTimeout is how long each further node may take to make a join token, after the first
	// node has refused to make one.
	tokenTimeout = time.Second
	// attemptTimeout bounds one try at one node, so that a request stuck there is tried elsewhere.
	attemptTimeout = 5 * time.Second
	// dialTimeout bounds a connection attempt, which is the handshake and the exchange of hellos.
	dialTimeout = 3 * time.Second
	// firstTimeout is how long Dial waits for the first endpoint before it also dials the next. The
	// wait doubles with each endpoint, and the earlier dials continue in the background. On most
	// networks the first endpoint answers within this time.
	firstTimeout = 250 * time.Millisecond
	// writeTimeout is how long a node may accept no bytes before it counts as dead.
	writeTimeout = 10 * time.Second
	// stallTimeout is how long nothing may move on a connection after a reply was due.
	stallTimeout = 5 * time.Second
	// slowAfter is how long a call waits for its answer before the client asks another node who
	// leads the call's group. It is far longer than an answer takes, and far shorter than an
	// election. watchInterval is how often the client looks for such calls.
	slowAfter     = 300 * time.Millisecond
	watchInterval = 100 * time.Millisecond
	// idleTimeout is the silence of a node after which its connection is closed. keepAlive is the
	// interval of the packets that keep an idle connection open. Pending calls react to a silence
	// sooner, after slowAfter.
	idleTimeout = 2 * time.Second
	keepAlive   = 600 * time.Millisecond

	// transferIdleTimeout is how long an export, an import or another longOp may receive nothing.
	// That is ample: nodes send a keep-alive every second, and an election is much shorter.
	transferIdleTimeout = 30 * time.Second
	// maxDiskFaults is how often one node may refuse an uploaded file because of its disk. The
	// other nodes are tried in between.
	maxDiskFaults = 3
	// exportTries is the number of interrupted transfers after which an export fails. Each try
	// starts from the beginning.
	exportTries = 10

	// The pause between the tries of one request grows from firstBackoff to maxBackoff. Tries may
	// have to go on during an election, which can take a second or two.
	firstBackoff = 5 * time.Millisecond
	maxBackoff   = 250 * time.Millisecond
	// The pause between connection attempts to one address grows from firstRedial to maxRedial.
	firstRedial = 20 * time.Millisecond
	maxRedial   = time.Second

	// refreshInterval is the interval between routine refreshes of the routes, which tell the
	// client where each key is served. There is also a minimum time between two refreshes. It grows
	// from refreshGap to maxRefreshGap while refreshes follow each other closely. It is needed
	// because all clients refresh while a group has no leader, and the routes of 10,000 groups take
	// 100 KiB.
	refreshInterval = 15 * time.Second
	refreshGap      = 50 * time.Millisecond
	maxRefreshGap   = time.Second
	// closeTimeout is how long Close tries to close the client's sessions.
	closeTimeout = 300 * time.Millisecond
)
