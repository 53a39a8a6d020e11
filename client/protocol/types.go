package protocol

// ALPN is the application protocol that clients ask for in the TLS handshake.
const ALPN = "flotilla-client/1"

// The versions of the protocol this package speaks.
const (
	VersionMin Version = 9
	VersionMax Version = 10
	// OldestRelease is the first release of flotilla that speaks VersionMin.
	OldestRelease = "0.9"
)

// Version is a version of the protocol. Client and server agree on one in the first frames of a
// connection, Hello and Welcome.
type Version uint16

// Consistency says how fresh a read must be.
type Consistency uint8

// The consistencies.
const (
	// Linearizable reads see every write acknowledged before they began.
	Linearizable Consistency = 0
	// Stale reads see some earlier state of the node that answers.
	Stale Consistency = 1
)

// CloseCode is the application error code a stream or connection is closed with.
type CloseCode uint64

// The reasons for closing. Numbers never change.
const (
	// CloseDone: the client needs the connection no more.
	CloseDone CloseCode = 0
	// CloseShutdown: the node is stopping.
	CloseShutdown CloseCode = 0x101
	// CloseBadFrame: bytes that cannot be understood, or a second stream.
	CloseBadFrame CloseCode = 0x102
	// CloseVersion: the node is older than every version that the client speaks.
	CloseVersion CloseCode = 0x103
	// CloseOverload: too many connections, or replies that are not read.
	CloseOverload CloseCode = 0x104
	// CloseTimeout: no hello in time.
	CloseTimeout CloseCode = 0x105
	// CloseForbidden: the client's certificate allows no request of this protocol, or the client
	// is too old.
	CloseForbidden CloseCode = 0x106
)
