package backup

import (
	"context"
	"errors"
	"io"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
)

// This file keeps a node that a recovery has given up from changing the backup
// (DESIGN.md#markers-and-the-floor). Such a node may only have been paused or cut off, and still
// reach the bucket. It cannot hear of the recovery from the survivors, so it looks for their
// markers in the bucket (see gonenodes.go).

// shutOutCheckLasts is how long a node goes on writing after it has found that it is not shut out.
const shutOutCheckLasts = time.Second

// shutOutListingLasts is how long a node that writes relies on the answers of the members alone.
const shutOutListingLasts = time.Minute

// errShutOut is the error of every change that a node tries after it was given up.
var errShutOut = errors.New("the backup shows that the cluster was recovered without this node: " +
	"stop it, or if it is to keep running, as after a recovery of a clone, give its backup another location")

// Gate lets a node change the folder only while it is a member of the cluster, and no other cluster
// writes there. It remembers the last check that found the node to be a member.
type Gate struct {
	*Node
	heartbeats *heartbeats

	// turn is a lock that guards the other fields, and is held during a check. It is a channel so
	// that a caller can give up.
	turn chan struct{}
	// location is the folder whose markers were last listed, and members are the nodes that the
	// cluster had then.
	location backupLocation
	members  []wire.NodeID
	// checkedAt is when the last check began, and listedAt the last that has listed the markers.
	checkedAt, listedAt time.Time
}

// checkedBucket is a bucket that stores and deletes only while check returns nil.
type checkedBucket struct {
	bucket.Bucket
	check func(context.Context) error
}

// openChecked is open for the work that changes the folder of the present timeline.
func (g *Gate) openChecked(b catalog.Backup) (*target, error) {
	t, err := g.open(b)
	if err != nil {
		return nil, err
	}
	return t.withCheck(g.checkMayWrite), nil
}

// withCheck returns a copy of t that changes the bucket only while check accepts t.
func (t *target) withCheck(check func(context.Context, *target) error) *target {
	checked := *t
	checked.bucket = checkedBucket{t.bucket, func(ctx context.Context) error { return check(ctx, t) }}
	return &checked
}

// withoutCheck returns the bucket that b wraps, if b is a checkedBucket.
func withoutCheck(b bucket.Bucket) bucket.Bucket {
	if checked, wraps := b.(checkedBucket); wraps {
		return checked.Bucket
	}
	return b
}

// Put implements bucket.Bucket. A large upload can outlast a whole recovery, so Put checks again at
// the end of r, where an error still keeps the object from appearing.
func (b checkedBucket) Put(ctx context.Context, key string, r io.Reader) error {
	if err := b.check(ctx); err != nil {
		return err
	}
	return b.Bucket.Put(ctx, key, io.MultiReader(r, checkedEnd(func() error { return b.check(ctx) })))
}

// Delete implements bucket.Bucket.
func (b checkedBucket) Delete(ctx context.Context, keys []string) error {
	if err := b.check(ctx); err != nil {
		return err
	}
	return b.Bucket.Delete(ctx, keys)
}

// checkedEnd is an empty reader, which fails if its function does.
type checkedEnd func() error

// Read implements io.Reader.
func (check checkedEnd) Read([]byte) (int, error) {
	if err := check(); err != nil {
		return 0, err
	}
	return 0, io.EOF
}

// checkMayWrite fails if this node was given up, or another cluster may be writing to t's folder.
func (g *Gate) checkMayWrite(ctx context.Context, t *target) error {
	if err := g.checkStillMember(ctx, t); err != nil {
		return err
	}
	return g.heartbeats.checkHeartbeat(ctx, t)
}

// checkStillMember fails if the cluster was recovered without this node, or if that cannot be ruled
// out.
//
// The survivors of a recovery refuse the nodes that were given up. So while all members answer,
// there has been no recovery, and the bucket need not be asked. That holds only for the members at
// the last listing, because nodes that were given up may since have removed the survivors. Nor
// does it hold if the survivor is a clone of a member's disk, so the bucket is asked now and then.
func (g *Gate) checkStillMember(ctx context.Context, t *target) error {
	select {
	case g.turn <- struct{}{}:
		defer func() { <-g.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}

	view, now := g.host.View(), time.Now()
	location, members := backupLocationOf(t.settings), membersOf(view)
	wasListed := g.location == location && slices.Equal(g.members, members)
	// The monotonic clock may stand still while a virtual machine is paused, so ask both clocks.
	age := max(now.Sub(g.checkedAt), now.Round(0).Sub(g.checkedAt))
	if wasListed && age < shutOutCheckLasts {
		return nil
	}

	if !wasListed || now.Sub(g.listedAt) >= shutOutListingLasts || !g.allAnswer(ctx, members) {
		if err := checkNotShutOut(ctx, t, view, g.host.NodeID()); err != nil {
			return err
		}
		g.listedAt = now
	}
	g.location, g.members, g.checkedAt = location, members, now
	return nil
}

// membersOf returns the nodes that are not removed from the cluster.
func membersOf(view *catalog.View) (ids []wire.NodeID) {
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
	reached := g.host.Reached()
	if slices.ContainsFunc(nodes, func(id wire.NodeID) bool { return !slices.Contains(reached, id) }) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, shutOutCheckLasts/2)
	defer cancel()
	return len(clockService.Gather(ctx, g.host, nodes, clockReading{})) == len(nodes)
}
