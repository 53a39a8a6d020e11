package keyspaces

import (
	"context"
	"errors"
	"fmt"
	"io"

	"flotilla"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
	"flotilla/internal/host/steward"
	"flotilla/internal/inside"
	"flotilla/mvcc/etcdfile"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

// A keyspace that is set aside is immutable (ADR 0077). To resume it, its leader builds a successor
// from its state, and one swap gives that the name and begins the deletion of the immutable one.
// Until the swap nothing has changed, and a successor that does not get there is discarded.
//
// A large copy outlasts a request, and a client then asks again, perhaps at another node. So the
// copy does not end with the request, and a later one waits for it.

// resumeRequest asks for the resumption of a keyspace, if that still has Name.
type resumeRequest struct {
	Group flotilla.GroupID
	Name  string
}

// ResumeAsCopy puts a live copy in the place of the keyspace id, which is set aside under name. The
// steward calls it.
func (n *Node) ResumeAsCopy(ctx context.Context, id flotilla.GroupID, name string) error {
	if err := n.ensureSealed(ctx, id); err != nil {
		return err
	}
	for a := range resumeService.Each(ctx, n.host, n.membersOf(id), resumeRequest{id, name}) {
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
func (n *Node) ensureSealed(ctx context.Context, id flotilla.GroupID) error {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	_, err := n.proposeSeal(ctx, sealRequest{id, mvccwire.NoSuccessor})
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
func (n *Node) serveResume(ctx context.Context, _ flotilla.NodeID, q resumeRequest) (none peerrpc.None, _ error) {
	id := q.Group
	if replica, _ := n.host.Replica(id); replica.Leader != n.host.NodeID() {
		return none, &wire.Error{Code: wire.CodeNotLeader, Group: id}
	}
	// The caller may know a later catalog than this node.
	if _, err := n.host.Admin().Settings(ctx); err != nil {
		return none, err
	}

	done := make(chan error, 1)
	n.tasks.Go(func() {
		_, err, _ := n.resumptions.Do(fmt.Sprint(id), func() (any, error) {
			return nil, n.guard.Do(id, "a resumption", func() error { return n.resume(n.ctx, q) })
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
func (n *Node) resume(ctx context.Context, q resumeRequest) error {
	id := q.Group
	immutable, _ := n.host.View().FindGroup(id)
	if immutable.Name != q.Name || !immutable.Stage().IsSetAside() {
		return &wire.Error{Code: wire.CodeConflict, Group: id, Cause: steward.ErrNameMoved}
	}
	if immutable.Last.NeedsNoBackup {
		return &wire.Error{Code: wire.CodeConflict, Group: id, Detail: "its deletion waits for no backup, and cannot be taken back"}
	}
	if err := n.AdmitKeyspace(ctx); err != nil {
		return err
	}
	machine, err := n.caughtUp(ctx, id)
	if err != nil {
		return err
	}

	whole := func(_ context.Context, w io.Writer) (etcdfile.Summary, error) {
		return etcdfile.Summary{}, machine.WriteState(w)
	}
	// Unlike any other copy, this one keeps the fences: it is the same keyspace to its clients.
	produce := edited(whole, func(*state.Head) error { return nil })
	install := func(ctx context.Context, r io.Reader) (imported flotilla.Imported, err error) {
		imported.Group, _, err = inside.Admin(n.host).Replace(ctx, steward.Replacement{
			Name:    immutable.Name,
			State:   r,
			Old:     &id,
			Resumes: true,

			Provenance: immutable.Provenance(n.host.View().Identity.ClusterID),
			Confirm:    func(context.Context, flotilla.GroupID, flotilla.GroupID) error { return nil },
		})
		return imported, err
	}
	imported, err := n.createWith(ctx, immutable.Name, n.tenants.scheduler.Share(), produce, install)
	if err != nil {
		return err
	}

	n.log.Info("a keyspace that was set aside is resumed as a copy", "keyspace", immutable.Name, "group", imported.Group)
	n.awaitCatalogAtAllNodes(ctx)
	ctx, cancel := context.WithTimeout(ctx, swapTimeout)
	defer cancel()
	_ = inside.Admin(n.host).DiscardKeyspace(ctx, id) // Otherwise its deletion ends in the background.
	return nil
}
