package keyspaces

import (
	"context"
	"io"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/host/hooks"
	"flotilla/internal/host/recovery"
	"flotilla/internal/host/steward"
	"flotilla/internal/inside"
	"flotilla/internal/util/budget"
	"flotilla/raft/wire"
)

// backgroundTimeout bounds the expiry of one keyspace, or the end of its interrupted deletion.
const backgroundTimeout = 10 * time.Second

// Lifecycle directs every operation that gives a keyspace its data or takes its name: imports,
// restores, copies, resumptions, setting aside, expiry and deletion. Each is a sequence of commands
// in two logs, that of the keyspace and that of group 0. Lifecycle proposes the first kind itself,
// and calls down to the steward for the second. The steward asks back only which names are
// reserved (hooks.Keyspaces), and hands over an Admin.DeleteGroup that meets a keyspace.
//
// Its methods are safe for concurrent use once Node.Start has returned.
type Lifecycle struct {
	node  *Node
	host  *flotilla.Host
	admin *steward.Admin
	// shared is the same for all copies that WithSeen makes.
	shared *lifecycleState
}

type lifecycleState struct {
	// started is closed by start.
	started chan struct{}
	// seals has the local replicas that are sealed.
	seals localSeals
	// retired has, by group, whether a replaced keyspace confirmed its retirement when
	// watchReplaced last asked it.
	retired sync.Map
	// resumptions has the copies that this node is making of keyspaces that are set aside.
	resumptions singleflight.Group
	// deletedNames lets a recovery's restore continue although other keyspaces are deleted
	// meanwhile.
	deletedNames recovery.DeletedNames
}

// Lifecycle returns the owner of the lifecycles of n's keyspaces. It is exported for flotilla's own
// packages.
func (n *Node) Lifecycle() *Lifecycle { return n.lifecycle }

// start registers the services that other nodes call, and starts the background work.
func (lc *Lifecycle) start(host *flotilla.Host) {
	headService.Serve(host, lc.serveHead)
	copyService.Serve(host, lc.serveCopy)
	resumeService.Serve(host, lc.serveResume)
	hashService.Serve(host, lc.serveHash)
	retireService.Serve(host, lc.serveRetire)
	sealService.Serve(host, lc.serveSeal)
	lc.node.runPeriodically(sealInterval, lc.liftAbandonedSeals)
	lc.node.runLoop("checking the replaced keyspaces", lc.watchReplaced)
	close(lc.shared.started)
}

// Tend implements hooks.Keyspaces.
func (lc *Lifecycle) Tend(ctx context.Context) {
	select {
	case <-lc.shared.started:
	case <-ctx.Done():
	}
	if ctx.Err() != nil {
		return
	}
	var loops sync.WaitGroup
	loops.Go(func() { lc.node.guard.Loop(ctx, "expiring the replaced keyspaces", func() { lc.expireLoop(ctx) }) })
	loops.Go(func() { lc.node.guard.Loop(ctx, "finishing deletions", func() { lc.finishDeletionsLoop(ctx) }) })
	loops.Wait()
}

// WithSeen returns a Lifecycle for one request of an operator. It refuses a name that stands for
// another tenant than the operator has seen (DESIGN.md#confirmed-tenants).
func (lc *Lifecycle) WithSeen(seen ops.Seen) *Lifecycle {
	copied := *lc
	copied.admin = lc.admin.WithSeen(seen)
	return &copied
}

// leadsCatalog reports whether this node leads group 0, and may act for the cluster.
func (lc *Lifecycle) leadsCatalog() bool {
	meta, _ := lc.host.Replica(wire.MetadataGroup)
	isInService := meta.Err == nil && lc.host.Err() == nil
	return meta.Leader == lc.host.NodeID() && isInService && !inside.Host(lc.host).BelowMinLevel()
}

// forHost is the value of flotilla.Config.Keyspaces. The methods of flotilla.Admin can be called
// before Node.Start, so it refuses those until then.
type forHost struct {
	*Node
	*Lifecycle
}

var _ hooks.Keyspaces = forHost{}

// errNotStarted has CodeNoLeader, because callers retry after that code.
var errNotStarted = &wire.Error{Code: wire.CodeNoLeader, Detail: "the keyspaces are not started yet"}

func (h forHost) Restore(
	ctx context.Context, name string, r io.Reader, o protocol.RestoreOptions,
) (protocol.Imported, error) {
	if !h.Started() {
		return protocol.Imported{}, errNotStarted
	}
	return h.Lifecycle.Restore(ctx, name, r, o)
}

func (h forHost) Export(ctx context.Context, name string, w io.Writer) (int64, error) {
	if !h.Started() {
		return 0, errNotStarted
	}
	return h.Lifecycle.Export(ctx, name, w)
}

func (h forHost) Hash(ctx context.Context, name string) (hooks.StateHash, error) {
	if !h.Started() {
		return hooks.StateHash{}, errNotStarted
	}
	return h.Lifecycle.Hash(ctx, name)
}

func (h forHost) Delete(ctx context.Context, name string, how steward.Removal) (string, error) {
	if !h.Started() {
		return "", errNotStarted
	}
	return h.Lifecycle.Delete(ctx, name, how)
}

func (h forHost) DeleteGroup(ctx context.Context, id wire.GroupID, force bool) error {
	if !h.Started() {
		return errNotStarted
	}
	return h.Lifecycle.DeleteGroup(ctx, id, force)
}

// Memory implements hooks.Keyspaces.
func (h forHost) Memory(id flotilla.GroupID) *budget.Account { return h.Tenant(id).Memory }

// Of returns the Node that Open has added to the configuration of host, or nil if there is none.
// It is exported for flotilla's own packages.
func Of(host *flotilla.Host) *Node {
	own, _ := inside.Host(host).Keyspaces().(forHost)
	return own.Node
}
