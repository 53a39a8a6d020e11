package timeline

import (
	"context"
	"errors"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
)

// A gone node may only have been paused or cut off, and may still reach the bucket. It must not
// change the backup (DESIGN.md#markers). It cannot hear of the recovery from the
// survivors, so it looks for their markers in the bucket (see gonenodes.go).

// shutOutCheckLasts is how long a node continues to write after it found that it is not shut out.
const shutOutCheckLasts = time.Second

// ShutOutListingLasts is how long a node relies on the answers of the other members alone, before
// it lists the markers again.
const ShutOutListingLasts = time.Minute

// ErrShutOut is the error of every change that a gone node attempts.
var ErrShutOut = errors.New("the backup shows that the cluster was recovered without this node: " +
	"stop it, or if it is to keep running, as after a recovery of a clone, give its backup another location")

// Gate lets a node change the folder only while it is a member of the cluster, and no other cluster
// writes there. It remembers the last check that found the node to be a member.
type Gate struct {
	*local.Node
	heartbeats *Heartbeats

	// Turn is a lock that guards the fields below, and is held during a check. It is a channel so
	// that a caller can give up.
	Turn chan struct{}
	// Location is the folder whose markers were last listed, and Members are the cluster's nodes at
	// that time.
	Location local.Folder
	Members  []wire.NodeID
	// CheckedAt is when the last check began. listedAt is when the last check that listed the
	// markers began.
	CheckedAt, listedAt time.Time
}

// OpenChecked opens the backup for work that changes the present folder. Every write to the
// returned target must pass CheckMayWrite.
func (g *Gate) OpenChecked(b catalog.Backup) (*local.Target, error) {
	t, err := g.Open(b)
	if err != nil {
		return nil, err
	}
	return t.WithCheck(g.CheckMayWrite), nil
}

// CheckMayWrite fails if this node is gone, or if another cluster may be writing to t's folder.
func (g *Gate) CheckMayWrite(ctx context.Context, t *local.Target) error {
	if err := g.checkStillMember(ctx, t); err != nil {
		return err
	}
	return g.heartbeats.CheckHeartbeat(ctx, t)
}

// checkStillMember fails if the cluster was recovered without this node, or if that cannot be ruled
// out.
//
// The survivors of a recovery refuse the gone nodes. So while all members answer, there was no
// recovery, and the bucket need not be asked. That holds only for the members at the last listing,
// because gone nodes may since have removed the survivors. Nor does it hold if the survivor is a
// clone of a member's disk, so the bucket is still asked now and then.
func (g *Gate) checkStillMember(ctx context.Context, t *local.Target) error {
	select {
	case g.Turn <- struct{}{}:
		defer func() { <-g.Turn }()
	case <-ctx.Done():
		return ctx.Err()
	}

	view, now := g.Host.View(), time.Now()
	location, members := local.FolderOf(t.Settings), MembersOf(view)
	wasListed := g.Location == location && slices.Equal(g.Members, members)
	// The monotonic clock may stand still while a virtual machine is paused, so ask both clocks.
	age := max(now.Sub(g.CheckedAt), now.Round(0).Sub(g.CheckedAt))
	if wasListed && age < shutOutCheckLasts {
		return nil
	}

	if !wasListed || now.Sub(g.listedAt) >= ShutOutListingLasts || !g.allAnswer(ctx, members) {
		if err := CheckNotShutOut(ctx, t, view, g.Host.NodeID()); err != nil {
			return err
		}
		g.listedAt = now
	}
	g.Location, g.Members, g.CheckedAt = location, members, now
	return nil
}

// MembersOf returns the nodes that are not removed from the cluster.
func MembersOf(view *catalog.View) (ids []wire.NodeID) {
	for _, n := range view.Topology.Nodes {
		if n.State != catalog.NodeRemoved {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// allAnswer reports whether each of the nodes answers a call now. A connection is no proof, since
// it still seems open just after a pause of this process.
func (g *Gate) allAnswer(ctx context.Context, nodes []wire.NodeID) bool {
	reached := g.Host.Reached()
	if slices.ContainsFunc(nodes, func(id wire.NodeID) bool { return !slices.Contains(reached, id) }) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, shutOutCheckLasts/2)
	defer cancel()
	return len(local.ClockService.Gather(ctx, g.Host, nodes, local.ClockReading{})) == len(nodes)
}

// RunWork opens the bucket and calls do, with a context that ends if the backup's settings change.
// It records the error or panic of do under the name work, for the node's status, unless the node
// is closing or the settings changed meanwhile.
func (g *Gate) RunWork(work string, settings catalog.Backup, do func(context.Context, *local.Target) error) error {
	t, err := g.OpenChecked(settings)
	if err == nil {
		defer t.Close()
		ctx, cancel := g.WhileFollowed(g.Ctx, settings)
		defer cancel()
		err = g.Guard.Do(guard.NoGroup, work, func() error { return do(ctx, t) })
	}
	if g.Ctx.Err() == nil && g.Host.View().Backup().Equal(settings) {
		g.WorkErrors.Record(work, err)
	}
	return err
}

// CheckNotShutOut fails if the folder contains a marker that declares the node self gone (see
// gonenodes.go), or any marker of a recovery that view does not know. The node is then one of the
// lost nodes, and reaches no survivor. It must not upload to the survivors' folder. Nor must it
// begin a new timeline, because a restore would take that timeline for the latest.
func CheckNotShutOut(ctx context.Context, t *local.Target, view *catalog.View, self wire.NodeID) error {
	for o, err := range t.Bucket.List(ctx, records.RecoveriesFolder(t.TimelineID)) {
		if err != nil {
			return err
		}
		m, isGoneMarker := records.ParseGoneMarker(o.Key)
		if records.MarkerEpoch(o.Key) > uint64(view.Epoch) || (isGoneMarker && m.Node == self) {
			return ErrShutOut
		}
	}
	return nil
}
