package keyspaces

import (
	"context"
	"errors"
	"fmt"
	"io"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/property"
	"flotilla/internal/format/state"
	"flotilla/internal/host/steward"
	"flotilla/mvcc/etcdfile"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

// A keyspace that is set aside is immutable (catalog/DESIGN.md#names-and-tenants). To resume it,
// its leader builds a successor from its state, and one swap gives that the name and begins the
// deletion of the immutable one. Until the swap nothing has changed, and a successor that does not
// get there is discarded.
//
// A large copy outlasts a request, and a client then asks again, perhaps at another node. So the
// copy does not end with the request, and a later one waits for it.

// SetSuspended suspends or resumes a keyspace. While it is suspended, the etcd port refuses
// all its clients, and its leases do not expire. Each lease gets its full TTL again when the
// keyspace is resumed.
//
// A keyspace that is set aside never serves again. Its resumption puts a copy under the same name,
// which is an ordinary keyspace with the same revisions, leases, users and fence, but without a
// link. That needs its quorum and room for the copy. If ctx ends first, the copying goes on, and a
// repeated call waits for it.
func (lc *Lifecycle) SetSuspended(ctx context.Context, name string, suspended bool) error {
	return lc.admin.ChangeAccess(ctx, name, func(g *catalog.Group) (catalog.Change, error) {
		change := catalog.SetSuspended{ID: g.ID, Suspended: suspended}
		switch {
		case g.Access.Suspended == suspended:
			return nil, nil
		case !g.Stage().IsSetAside():
			return change, nil
		}

		err := lc.resumeAsCopy(ctx, g.ID, name)
		// Another node may have proposed the swap, perhaps for an earlier call. A failure here
		// only leaves this node's catalog behind for a moment.
		_ = lc.admin.CatchUp(ctx)
		return nil, err
	}, property.Suspension, property.Terms)
}

// resumeRequest asks for the resumption of a keyspace, if that still has Name.
type resumeRequest struct {
	Group flotilla.GroupID
	Name  string
}

// resumeAsCopy puts a live copy in the place of the keyspace id, which is set aside under name.
func (lc *Lifecycle) resumeAsCopy(ctx context.Context, id flotilla.GroupID, name string) error {
	if err := lc.ensureSealed(ctx, id); err != nil {
		return err
	}
	for a := range resumeService.Each(ctx, lc.host, lc.node.membersOf(id), resumeRequest{id, name}) {
		if code := flotilla.CodeOf(a.Err); code != wire.CodeNotLeader && code != wire.CodeUnreachable && ctx.Err() == nil {
			return a.Err
		}
	}
	// The leader has not answered in time, or has been lost, and may have begun.
	return stillResuming(id)
}

// ensureSealed makes sure that the state of the keyspace id is final. If it had no quorum when it
// lost its name, a node that is cut off may still write to it. A seal ends that, and unlike a
// retirement does not let it expire.
func (lc *Lifecycle) ensureSealed(ctx context.Context, id flotilla.GroupID) error {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	_, err := lc.proposeSeal(ctx, sealRequest{id, mvccwire.NoSuccessor})
	if err == nil || errors.Is(err, mvccwire.ErrSealed) {
		return nil
	}
	return &wire.Error{
		Code:   wire.CodeNoLeader,
		Group:  id,
		Detail: "nothing was changed: a keyspace that is set aside is resumed as a copy, which needs its quorum",
	}
}

// serveResume answers resumeService at the keyspace's leader.
func (lc *Lifecycle) serveResume(ctx context.Context, _ flotilla.NodeID, q resumeRequest) (none peerrpc.None, _ error) {
	id := q.Group
	if replica, _ := lc.host.Replica(id); replica.Leader != lc.host.NodeID() {
		return none, &wire.Error{Code: wire.CodeNotLeader, Group: id}
	}
	// The caller may know a later catalog than this node.
	if err := lc.admin.CatchUp(ctx); err != nil {
		return none, err
	}

	done := make(chan error, 1)
	lc.node.tasks.Go(func() {
		_, err, _ := lc.shared.resumptions.Do(fmt.Sprint(id), func() (any, error) {
			return nil, lc.node.guard.Do(id, "a resumption", func() error { return lc.resume(lc.node.ctx, q) })
		})
		done <- err
	})
	select {
	case err := <-done:
		return none, err
	case <-ctx.Done():
		return none, stillResuming(id)
	}
}

func stillResuming(id flotilla.GroupID) error {
	return &wire.Error{
		Code:   wire.CodeUnknownOutcome,
		Group:  id,
		Detail: "it is resumed as a copy, which may still be under way: repeat the command to wait for that",
	}
}

// resume makes the copy from this node's replica.
func (lc *Lifecycle) resume(ctx context.Context, q resumeRequest) error {
	id := q.Group
	immutable, _ := lc.host.View().FindGroup(id)
	if immutable.Name != q.Name || !immutable.Stage().IsSetAside() {
		return &wire.Error{Code: wire.CodeConflict, Group: id, Cause: steward.ErrNameMoved}
	}
	if immutable.Last.NeedsNoBackup {
		return &wire.Error{Code: wire.CodeConflict, Group: id, Detail: "its deletion is not waiting for a backup, " +
			"and cannot be undone"}
	}
	if err := lc.node.AdmitKeyspace(ctx); err != nil {
		return err
	}
	machine, err := lc.node.caughtUp(ctx, id)
	if err != nil {
		return err
	}

	whole := func(_ context.Context, w io.Writer) (etcdfile.Summary, error) {
		return etcdfile.Summary{}, machine.WriteState(w)
	}
	// Unlike any other copy, this one keeps the fences: it is the same keyspace to its clients.
	produce := edited(whole, func(*state.Head) error { return nil })
	install := func(ctx context.Context, r io.Reader) (imported flotilla.Imported, err error) {
		imported, _, err = lc.Replace(ctx, Replacement{
			Name:    immutable.Name,
			State:   r,
			Old:     &id,
			Resumes: true,

			Provenance: immutable.Provenance(lc.host.View().Identity.ClusterID),
			Confirm:    func(context.Context, flotilla.GroupID, flotilla.GroupID) error { return nil },
		})
		return imported, err
	}
	imported, err := lc.createWith(ctx, immutable.Name, lc.node.tenants.scheduler.Share(), produce, install)
	if err != nil {
		return err
	}

	lc.node.log.Info("a keyspace that was set aside is resumed as a copy", "keyspace", immutable.Name, "group", imported.Group)
	lc.awaitCatalogAtAllNodes(ctx)
	ctx, cancel := context.WithTimeout(ctx, swapTimeout)
	defer cancel()
	_ = lc.Discard(ctx, id) // Otherwise its deletion ends in the background.
	return nil
}
