package protocol

import (
	"flotilla/internal/admin/ops"
)

// ALPN is the application protocol that clients ask for in the TLS handshake.
const ALPN = "flotilla-client/1"

// The versions of the protocol this package speaks.
const (
	VersionMin Version = 1
	VersionMax Version = 9
	// VersionTransfers is the first version in which a status may list the snapshots that a node is
	// sending or receiving.
	VersionTransfers Version = 2
	// VersionOpenAdmin is the first version in which a server answers an unknown AdminOp with an
	// error. An older server closes the connection, which would leave the outcome of every request
	// on it unknown.
	VersionOpenAdmin Version = 3
	// VersionSurvey is the first version with the requests for one node's report on the cluster
	// (KindReport) and for the merged reports of all nodes (KindSurvey).
	VersionSurvey Version = 3
	// VersionKeyspaces is the first version with keyspaces.
	VersionKeyspaces Version = 4
	// VersionAccess is the first version that can read and change who may access a keyspace. It
	// also has settings and zones.
	VersionAccess Version = 5
	// VersionCommands is the first version with KindCommand, the request for an administrative
	// command that is identified by its name.
	VersionCommands Version = ops.CommandsSince
	// VersionFacts is the first version in which a finding may have the field Facts. That field
	// lets flotilla merge findings without reading their text. It is also the first with
	// Status.Paths.
	VersionFacts Version = 7
	// VersionSeen is the first version with Request.Seen.
	VersionSeen Version = 8
	// VersionStages is the first version in which a status says the stage of each keyspace. It is
	// also the first with Request.Selection.
	VersionStages Version = 9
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
	// CloseVersion: no version in common.
	CloseVersion CloseCode = 0x103
	// CloseOverload: too many connections, or replies that are not read.
	CloseOverload CloseCode = 0x104
	// CloseTimeout: no hello in time.
	CloseTimeout CloseCode = 0x105
	// CloseForbidden: the client's certificate allows no request of this protocol.
	CloseForbidden CloseCode = 0x106
)
