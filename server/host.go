package server

import (
	"context"
	"io"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
)

// Groups gives a Server access to the replicated groups. Its methods are called concurrently and
// may block until ctx ends. Errors should be *wire.Error. Any other error counts as an unknown
// outcome for a command, and as internal for a query.
type Groups interface {
	// GroupOf returns the group that a shard is routed to. It does not block.
	GroupOf(shard wire.Shard) wire.GroupID
	// Propose has a command applied by group g's machine and returns its result. It keeps the slice
	// command, so the caller must not reuse it.
	Propose(ctx context.Context, g wire.GroupID, command []byte) ([]byte, error)
	// Query asks group g's machine.
	Query(ctx context.Context, g wire.GroupID, request []byte, c protocol.Consistency) ([]byte, error)
}

// Cluster tells a Server about the cluster. Its methods do not block.
type Cluster interface {
	// Serving returns nil when the node serves clients, else a *wire.Error that says why not.
	Serving() error
	// Epoch returns the cluster's epoch, which counts the leaderships of group 0, as far as this
	// node has applied that group's log.
	Epoch() uint64
	// Status and Routes return values the Server may keep.
	Status() *protocol.Status
	Routes() *protocol.Routes
	// Health says what is wrong, if anything.
	Health() Health
}

// Administration carries out administrative operations. It may block until ctx ends.
type Administration interface {
	// Administer carries out the operation a. Its results g and text become the fields Group and
	// Text of the reply to the client. Errors are *wire.Error or *epoch.BehindError. It must refuse
	// an operation that it does not know: a client may be newer than the node.
	Administer(ctx context.Context, a protocol.Admin) (g wire.GroupID, text string, err error)
}

// Exports gives a Server snapshots of whole groups.
type Exports interface {
	// Export writes the state of group g, with everything that was acknowledged before the call, as
	// a snapshot to w: package snapshotstream has the format. It may block until ctx ends. Errors
	// are *wire.Error, or w's.
	Export(ctx context.Context, g wire.GroupID, w io.Writer) error
}

// Host is the node a Server stands in front of.
type Host interface {
	Groups
	Exports
	Cluster
	Administration
}

// frontedHost is what a Server needs in order to serve the keys of package kv, exports, health and
// the status. The type node implements it. It is an interface so that tests can inject faults into
// the protocols. For everything else, a Server uses its node directly.
type frontedHost interface {
	Host
	reporter
	// checkTakesRequests returns nil if the node takes requests, and otherwise the reason why not.
	checkTakesRequests() error
	// recoversBelowMinLevel reports whether the node admits a recovery, although the cluster's
	// upgrade level is too low for it to serve.
	recoversBelowMinLevel() bool
}

// Health is what /livez and /readyz report.
type Health struct {
	// Alive is nil while the loop that runs the Raft groups and the writer of their log respond.
	// Otherwise it says what is wrong. It never depends on peers.
	Alive error
	// Checks are the parts of readiness beyond Serving, in the order to be shown.
	Checks []Check
}

// Check is one part of readiness.
type Check struct {
	Name string
	// Err is why the check fails, or nil.
	Err error
	// Note is an optional remark on a check that passes.
	Note string
}
