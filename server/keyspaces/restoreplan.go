package keyspaces

import (
	"cmp"
	"context"
	"sync"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/format/property"
	"flotilla/internal/link/linkwire"
	"flotilla/internal/recovery/carry"
	"flotilla/internal/replica/guard"
	"flotilla/mvcc/state"
)

// restorePlan has what is decided before a restore reads its data: the options, the path, and what
// is known of the live keyspace that it replaces.
type restorePlan struct {
	flotilla.RestoreOptions
	name string
	// path is the kind of restore. It determines which properties of the keyspace come from the
	// saved state, and which from the live keyspace.
	path property.Path
	// live is the head of the live keyspace: its revision, quota, alarms and link. It is nil if
	// there is no such keyspace, or if no replica has reported its head. liveRevision is 0 if it is
	// unknown.
	live         *state.Head
	liveRevision int64
	// notedLink says that the restore has recorded the link as missing.
	notedLink bool
}

// planRestore chooses the path of a restore, and asks the replicas of the live keyspace for its
// state. It refuses to replace a keyspace that follows a source, since the keyspace and the source
// would then both take writes.
func (n *Node) planRestore(ctx context.Context, name string, o flotilla.RestoreOptions) (*restorePlan, error) {
	plan := &restorePlan{RestoreOptions: o, name: name, path: property.Copy}
	id, exists := n.host.View().Keyspace(name)
	switch {
	case o.Recover:
		plan.path = property.FromBackup
	case o.Replace && exists:
		plan.path = property.OverLive
	case o.Replace:
		plan.path = property.FreeName
	}
	if !o.Replace || !exists {
		return plan, nil
	}

	progress, head := n.askReplicas(ctx, id)
	plan.liveRevision = progress.Revision
	if !o.State {
		plan.Quota = cmp.Or(o.Quota, progress.Quota)
	}
	// A recovery takes nothing else from the live keyspace, whose surviving replicas are older than
	// the saved state.
	if o.Recover {
		return plan, nil
	}

	plan.live = head
	follows, err := n.followsAsKnown(ctx, id, head)
	// Some replica has data, but it is unknown whether the keyspace follows a source.
	if err != nil && progress.Index > 0 {
		return nil, &flotilla.Error{
			Code:  flotilla.CodeConflict,
			Group: id,
			Cause: err,
			Detail: "the keyspace may follow a source, and its replicas " +
				"do not say: upgrade their nodes, or restore under another name",
		}
	} else if follows {
		return nil, &flotilla.Error{
			Code:  flotilla.CodeConflict,
			Group: id,
			Detail: "the keyspace follows a source, and after a restore both would take writes: " +
				"restore under another name, or first run `flotilla keyspace switch` or `flotilla keyspace delete`; " +
				"if it has lost its quorum, `flotilla cluster recover` brings it back with its link",
		}
	}
	return plan, nil
}

// replicaHead is the encoded state.Head of a replica, after the command at Index.
type replicaHead struct {
	Index flotilla.Index
	Head  []byte
}

func (n *Node) serveHead(ctx context.Context, _ flotilla.NodeID, id flotilla.GroupID) (replicaHead, error) {
	machine, err := n.localMachine(ctx, id)
	if err != nil {
		return replicaHead{}, err
	}
	index, _ := machine.Latest()
	return replicaHead{index, machine.Head().Append(nil)}, nil
}

// askReplicas returns the progress and the head of the most advanced replica that answers. It needs
// no quorum. The head is nil unless a replica that has applied something reports it.
func (n *Node) askReplicas(ctx context.Context, id flotilla.GroupID) (best replicaProgress, head *state.Head) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	members := n.membersOf(id)
	var asking sync.WaitGroup
	asking.Go(func() {
		defer n.guard.Recover(guard.NoGroup, "a restore", nil)
		var newest flotilla.Index
		for _, r := range headService.Gather(ctx, n.host, members, id) {
			if h, err := state.ReadHead(r.Head); err == nil && r.Index > newest {
				head, newest = &h, r.Index
			}
		}
	})
	progress := progressService.Gather(ctx, n.host, members, id)
	if nodes := furthest(progress); len(nodes) > 0 {
		best = progress[nodes[0]]
	}
	asking.Wait()
	return best, head
}

// followsAsKnown reports whether the keyspace with that head follows a source. Without a head it
// asks any replica, because those of version 0.4 tell their link but not their head.
func (n *Node) followsAsKnown(ctx context.Context, id flotilla.GroupID, head *state.Head) (bool, error) {
	if head != nil {
		l, err := linkwire.Read([]byte(head.Link))
		return l.Follows(), err
	}
	if n.host.View().Level() < level.Numbered {
		return false, nil
	}
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	l, _, err := linkIn(n.host.Group(id).QueryStale(ctx, linkwire.InfoQuery()))
	return l.Follows(), err
}

// carryHead edits the saved head h as the restore's path demands, and returns notes for the
// operator. raise sets the new revision. If the keyspace loses its link in the restore, carryHead
// records that in the catalog, so that status reports it before the keyspace can take a write.
func (n *Node) carryHead(
	ctx context.Context,
	plan *restorePlan,
	h *state.Head,
	raise func(*state.Head) error,
) ([]string, error) {
	h.Quota = cmp.Or(plan.Quota, h.Quota)
	if plan.live != nil && plan.Quota != 0 {
		// carry.Head notes how the result differs from the live keyspace. A quota that was asked
		// for needs no such note.
		plan.live.Quota = plan.Quota
	}
	carried, err := carry.Head(plan.path, h, plan.live, raise)
	if plan.path == property.OverLive && plan.live == nil {
		carried.Notes = append(carried.Notes, "no replica of the replaced keyspace has said whether it had a link or a fence; if it had, they are gone")
	}
	if err == nil && carried.LostSource != "" && n.host.View().Level() >= level.Version05 {
		err = n.host.Admin().NoteMissing(ctx, plan.name, []catalog.Missing{{
			Name:  property.Link,
			Value: carried.LostSource,
		}})
		plan.notedLink = true
	}
	return carried.Notes, err
}
