// Package probe lets this module's tests reach into a node, without an exported name in package
// flotilla. A test attaches a [Node] to the context that it gives flotilla.Open, as
// net/http/httptrace attaches a trace to a request.
package probe

import (
	"context"
	"io"
	"net"

	"flotilla/catalog/steward"
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// Node is a test's access to one node. The test may set the first four fields before Open. If
// Open succeeds, it has set the others.
type Node struct {
	// CatalogSpace tells the catalog how many bytes its disk has left. If it is nil, the catalog
	// asks the operating system.
	CatalogSpace func(dir string) (int64, error)
	// TopLevel, if set, is the highest upgrade level that the node claims to know. It lets the node
	// stand in for an older version.
	TopLevel level.Level
	// ClientSocket opens the sockets from which package server asks the peers for their status. If
	// it is nil, real sockets are used.
	ClientSocket func() net.PacketConn
	// BeforeRecoveryCall, if set, sees each call of a recovery that reaches the node with the data
	// directory dir. If it fails, so does the call, without any effect.
	BeforeRecoveryCall func(ctx context.Context, dir, service string, request []byte) error

	// Steward is the node as its steward sees it.
	Steward steward.Engine
	// MakeSnapshot writes a snapshot of any group, group 0 included.
	MakeSnapshot func(context.Context, wire.GroupID) (wire.Snapshot, error)
	// ProposeMeta proposes a command of group 0 without the checks of Admin.
	ProposeMeta func(ctx context.Context, command []byte) ([]byte, error)
	// RestoreMetadata replaces the state of group 0. Nothing else may happen in that group
	// meanwhile.
	RestoreMetadata func(at wire.Index, state io.Reader) error
	// ScrubPass reads all files of the node once.
	ScrubPass func(context.Context)
	// ResetKey returns the secret of the node's stateless resets.
	ResetKey func() ([32]byte, error)
	// Quarantine takes a replica out of service for any cause, also one that the node does
	// not repair.
	Quarantine func(id wire.GroupID, cause error)
	// FetchFailed reports whether the node remembers that no peer has served it the state of
	// a group.
	FetchFailed func(wire.GroupID) bool
	// Paused has the node act as if its process had just woken from a long pause.
	Paused func()
}

// RecoveryServer returns at, whose handlers are preceded by n.BeforeRecoveryCall if that is set.
func (n *Node) RecoveryServer(at peerrpc.Server, dir string) peerrpc.Server {
	if n.BeforeRecoveryCall == nil {
		return at
	}
	return peerrpc.Intercept(at, func(ctx context.Context, service string, request []byte) error {
		return n.BeforeRecoveryCall(ctx, dir, service, request)
	})
}

// SkipDecoyHashes makes an *etcd.Server refuse the logins of unknown users without the cost of a
// hash. Call it before the server's first login. Package etcd sets the variable.
var SkipDecoyHashes func(server any)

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
