package host

import (
	"context"
	"fmt"
	"io"
	"slices"

	"flotilla/internal/host/hooks"
	"flotilla/internal/host/replica/hashcheck"
	"flotilla/internal/host/replica/repair"
	"flotilla/raft/wire"
)

func (h *Host) openChecker(context.Context) (err error) {
	h.checker, err = hashcheck.Open(hashcheck.Config{
		Guard:           h.guard,
		Self:            h.NodeID(),
		Generation:      h.dir.Identity.Generation,
		Dir:             h.cfg.Dir,
		Interval:        h.cfg.CheckInterval,
		ElectionTimeout: h.cfg.ElectionTimeout,
		Node:            checkedHost{h},
		Log:             h.log,
	})
	return err
}

// checkedHost implements hashcheck.Node, which documents the methods. It is the node as seen by the
// checker, which compares the replicas of Comparable machines.
type checkedHost struct{ *Host }

func (h checkedHost) Led() (ids []GroupID) {
	for _, s := range h.engine.Status() {
		if s.Leader == h.NodeID() {
			ids = append(ids, s.ID)
		}
	}
	return ids
}

func (h checkedHost) Replica(id GroupID) (hashcheck.Replica, bool) {
	s, here := h.engine.GroupStatus(id)
	// changed is the log index at which the machine's state last changed.
	changed, isComparable := h.engine.LastCommand(id)
	return hashcheck.Replica{
		Checkable: isComparable && s.Condition.Serves(),
		Leader:    s.Leader,
		Changed:   changed,
		Applied:   s.Applied,
		Members:   s.Members,
	}, here
}

func (h checkedHost) Deleted(id GroupID) bool {
	_, here := h.engine.GroupStatus(id)
	return !here && h.dir.Group(id).Deleted
}

func (h checkedHost) Sample(ctx context.Context, id GroupID, after wire.Index, w io.Writer) (hashcheck.Sample, error) {
	return h.engine.Sample(ctx, id, after, w)
}

func (h checkedHost) Barrier(ctx context.Context, id GroupID) error {
	_, err := h.engine.Barrier(ctx, id)
	return err
}

// Alarm raises etcd's alarm CORRUPT in a keyspace. It does nothing for other groups, which have
// no alarms.
func (h checkedHost) Alarm(ctx context.Context, id GroupID) error {
	if !h.cfg.IsKeyspace(h.dir.Group(id).Kind) {
		return nil
	}
	return hooks.RaiseCorrupt(ctx, h.Group(id))
}

// Since returns the log index at which this node's replica was added to the group.
func (h checkedHost) Since(id GroupID) wire.Index {
	return h.dir.Group(id).ReplicaSince(h.NodeID())
}

// DecidesWithout reports whether the group has a majority without this node's replica. Only those
// voters count that are in others and are connected to this node.
func (h checkedHost) DecidesWithout(id GroupID, others []NodeID) bool {
	return h.View().DecidesWithout(h.dir.Group(id), h.NodeID(), func(n NodeID) bool {
		return slices.Contains(others, n) && h.isConnected(n)
	})
}

func (h checkedHost) QuarantineDiverged(s hashcheck.Sample, why error) {
	s.Quarantine(fmt.Errorf("%w: %w", repair.ErrDamaged, why))
	h.steward.Wake()
}

func (h checkedHost) Busy() bool { return h.engine.Busy() }
