package backup

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sort"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/archive"
)

var errNoCatalog = fmt.Errorf("%w: the catalog is missing; restore single keyspaces into a new cluster", ErrNoMoment)

// savedCatalog is a snapshot of group 0.
type savedCatalog struct {
	*catalog.View
	state snapshotstream.State
	// saved is in Unix milliseconds.
	saved int64
}

// deletions counts the groups that a catalog has seen deleted, with the garbage-collected ones
// below the id v.Spent. It is the Revision in the extent of its snapshot. From it the retention,
// which has no key, knows the last catalog that has a deleted keyspace.
func deletions(v *catalog.View) int64 {
	n := int64(v.Spent)
	for i := range v.Groups {
		if g := &v.Groups[i]; g.Deleted && g.ID >= v.Spent {
			n++
		} else if !g.Deleted && g.ID < v.Spent {
			n--
		}
	}
	for _, i := range v.Imports {
		if i.ID < v.Spent {
			n--
		}
	}
	return n
}

// allSnapshots returns those of each group that is not a keyspace, oldest first.
func (r *Reader) allSnapshots(ctx context.Context) (map[wire.GroupID][]piece, error) {
	all := map[wire.GroupID][]piece{}
	err := eachHistory(ctx, r.bucket, r.cluster, groupsFolder(r.cluster), func(l *keyspaceHistory) error {
		if snapshots := l.ofKind(kindSnapshot); len(snapshots) > 0 {
			all[snapshots[0].Group] = snapshots
		}
		return nil
	})
	return all, err
}

// newestSnapshots returns the newest snapshot of each group that is not a keyspace.
func (r *Reader) newestSnapshots(ctx context.Context) (map[wire.GroupID]piece, error) {
	all, err := r.allSnapshots(ctx)
	newest := map[wire.GroupID]piece{}
	for id, snapshots := range all {
		newest[id] = snapshots[len(snapshots)-1]
	}
	return newest, err
}

func (r *Reader) readCatalog(ctx context.Context, p piece) (c savedCatalog, err error) {
	var saved []byte
	err = r.readPieces(ctx, []piece{p}, func(_ extent, content io.Reader) (err error) {
		saved, err = io.ReadAll(io.LimitReader(content, 2*catalog.MaxState))
		return err
	})
	if err != nil {
		return c, err
	}
	d, err := snapshotstream.NewDecoder(bytes.NewReader(saved))
	if err == nil {
		c.state, c.saved = d.Header().State, p.Last
		c.View, err = catalog.ReadState(c.state.Index, d)
	}
	return c, err
}

// lastCatalog returns the last of the snapshots that can be used, and the faults of those after it.
func (r *Reader) lastCatalog(ctx context.Context, snapshots []piece) (c savedCatalog, faults []error, err error) {
	err = errNoCatalog
	for _, p := range slices.Backward(snapshots) {
		c, err = r.readCatalog(ctx, p)
		if !isPieceError(err) || errors.Is(err, ErrKey) {
			break
		}
		faults = append(faults, err)
	}
	return c, faults, err
}

// catalogAt returns a catalog that has every keyspace of that time, and perhaps later ones.
//
// The retention thins the snapshots out, but keeps those on both sides of a deletion. So the first
// one after the time will do, unless it shows a deletion, and then the one before it was the newest
// at that time.
func (r *Reader) catalogAt(ctx context.Context, snapshots []piece, at time.Time) (savedCatalog, []error, error) {
	i := savedBy(snapshots, at)
	after, faults, err := r.lastCatalog(ctx, snapshots[:min(i+1, len(snapshots))])
	if err != nil || i == 0 || after.saved <= at.UnixMilli() {
		return after, faults, err
	}
	before, faults, err := r.lastCatalog(ctx, snapshots[:i])
	if isPieceError(err) {
		return after, []error{err}, nil
	} else if err == nil && deletions(before.View) == deletions(after.View) {
		return after, nil, nil
	}
	return before, faults, err
}

// lostSuccessor returns the group that has the name in the saved catalog, if that is later than all
// groups in histories, and otherwise 0.
func (r *Reader) lostSuccessor(ctx context.Context, histories []*keyspaceHistory) (wire.GroupID, error) {
	snapshots, err := r.allSnapshots(ctx)
	if err != nil {
		return 0, err
	}

	c, _, err := r.lastCatalog(ctx, snapshots[wire.MetadataGroup])
	// a single keyspace can be restored without one
	if isPieceError(err) || errors.Is(err, errNoCatalog) {
		return 0, nil
	} else if err != nil {
		return 0, err
	}

	for _, l := range slices.Backward(histories) {
		if bases := l.ofKind(kindBase); len(bases) > 0 {
			if holder, _ := c.Keyspace(bases[0].Name); holder > bases[0].Group {
				return holder, nil
			}
			break
		}
	}
	return 0, nil
}

// savedBy returns how many of the snapshots were saved by that time. The zero time stands for now.
func savedBy(snapshots []piece, at time.Time) int {
	return sort.Search(len(snapshots), func(i int) bool {
		return !at.IsZero() && snapshots[i].Last > at.UnixMilli()
	})
}

// without returns the snapshot of c in which some groups are deleted.
func (c savedCatalog) without(ids []wire.GroupID) (io.Reader, error) {
	var state, snapshot bytes.Buffer
	if _, err := c.WriteState(&state); err != nil {
		return nil, err
	}
	if err := archive.Encode(&snapshot, c.state, bytes.NewReader(state.Bytes())); err != nil {
		return nil, err
	}
	return archive.Without(&snapshot, ids)
}
