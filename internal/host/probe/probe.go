// Package probe lets this module's tests reach into a node, without an exported name in package
// flotilla. A test attaches a [Node] to the context that it gives flotilla.Open, as
// net/http/httptrace attaches a trace to a request.
package probe

import (
	"context"
	"io"
	"net"
	"time"

	"flotilla/internal/format/level"
	"flotilla/internal/host/steward"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

// Node is a test's access to one node. The test may set the first six fields before it calls Open,
// to change how the node behaves. A successful Open sets the other fields, through which the test
// can then act on the node.
type Node struct {
	// CatalogSpace, if set, is called in place of the operating system to find out how many bytes
	// are free on the disk of the catalog.
	CatalogSpace func(dir string) (int64, error)
	// TopLevel, if set, is the highest upgrade level that the node claims to support. It makes the
	// node look like one of an older version.
	TopLevel level.Level
	// NoMinLevel makes the node serve at any upgrade level and raise none by itself, so that it can
	// play the last release before its upgrade is finalized. A TopLevel below level.MinServing
	// implies it.
	NoMinLevel bool
	// ClientSocket, if set, opens the sockets from which package server asks the peers for their
	// status. Otherwise real sockets are used.
	ClientSocket func() net.PacketConn
	// BeforeRecoveryCall, if set, is called before the node serves a peer's call that belongs to
	// the recovery of a lost quorum. dir is the node's data directory. If it returns an error, the
	// peer's call fails without any effect.
	BeforeRecoveryCall func(ctx context.Context, dir, service string, request []byte) error
	// WallClock, if set, is read in place of the wall clock for deadlines, for the expiry of
	// replaced keyspaces, and for the backup's retention. Uploads are still dated by time.Now.
	WallClock func() time.Time

	// Steward is the interface through which the node's steward acts on the node.
	Steward steward.Engine
	// MakeSnapshot writes a snapshot of any group, group 0 included.
	MakeSnapshot func(context.Context, wire.GroupID) (wire.Snapshot, error)
	// ProposeMeta proposes a command to group 0, without the checks that flotilla.Admin
	// makes first.
	ProposeMeta func(ctx context.Context, command []byte) ([]byte, error)
	// RestoreMetadata replaces the state of group 0. The test must make sure that nothing else
	// happens in that group meanwhile.
	RestoreMetadata func(at wire.Index, state io.Reader) error
	// ScrubPass reads all files of the node once, to look for damage.
	ScrubPass func(context.Context)
	// ResetKey returns the secret for QUIC's stateless resets, with which a restarted node tells
	// its peers that their old connections are gone.
	ResetKey func() ([32]byte, error)
	// Quarantine takes a replica out of service, as if it had failed with cause. The cause may be
	// one that the node would not repair.
	Quarantine func(id wire.GroupID, cause error)
	// FetchFailed reports whether the node remembers a failed attempt to fetch the group's state
	// from its peers.
	FetchFailed func(wire.GroupID) bool
	// Paused makes the node act as if its process had just woken from a long pause.
	Paused func()
}

// MinLevel returns the lowest upgrade level at which the node serves.
func (n *Node) MinLevel() level.Level {
	if n.NoMinLevel || (n.TopLevel != 0 && n.TopLevel < level.MinServing) {
		return 0
	}
	return level.MinServing
}

// RecoveryServer wraps server, so that n.BeforeRecoveryCall runs before each of its handlers. If
// that field is nil, it returns server itself.
func (n *Node) RecoveryServer(server peerrpc.Server, dir string) peerrpc.Server {
	if n.BeforeRecoveryCall == nil {
		return server
	}
	return peerrpc.Intercept(server, func(ctx context.Context, service string, request []byte) error {
		return n.BeforeRecoveryCall(ctx, dir, service, request)
	})
}

type key struct{}

// With returns a context that carries n.
func With(ctx context.Context, n *Node) context.Context { return context.WithValue(ctx, key{}, n) }

// From returns the Node that ctx carries. Outside tests there is none, and it returns a new one
// that nobody else sees.
func From(ctx context.Context) *Node {
	if n, ok := ctx.Value(key{}).(*Node); ok {
		return n
	}
	return &Node{}
}
