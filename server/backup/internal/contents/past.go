package contents

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/semaphore"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
)

// This file answers whether a keyspace name had data in the past. That matters when a keyspace is
// created: an empty keyspace under such a name looks to its clients as if all keys were deleted.
//
// The answer comes from the listings of the backup, in the present timeline and in earlier ones,
// and needs no private key. Nothing extra is stored, so a name is forgotten when the retention or a
// purge removes its objects.
//
// In each timeline, a keyspace's data can be in packs, or in the folder of its name. A search
// therefore reads the indexes of the packs, and lists that folder.

// EmptyRevision is the revision of a keyspace that was never written to.
const EmptyRevision = 1

// Written describes the last keyspace that used a given name and was written to.
type Written struct {
	// Timeline is the id of the timeline in which the keyspace's data is stored.
	Timeline string
	Group    wire.GroupID
	// Revision and Time belong to the keyspace's last state in the backup.
	Revision int64
	Time     time.Time

	// ended is set if the backup recorded the keyspace's deletion. hidden is set if the timeline
	// contains a later, empty keyspace of the same name, which a restore by name would find
	// instead.
	ended, hidden bool
	// owner orders the group among the owners of its name.
	owner NameOwner
}

// namesakes describes the keyspaces that used the same name in one timeline, one after the other.
// It maps the group of each to its last state.
type namesakes map[wire.GroupID]Written

// add merges one extent into the entry of its group. Only extents with data give the entry its
// time. Those are a full state (records.KindBase) and a run of commands (records.KindChanges), and
// e.Last is the time at which that data ends. An extent of records.KindEnded records a deletion.
func (n namesakes) add(e records.Extent) {
	w, known := n[e.Group]
	w.Group = e.Group
	if !known || e.First < w.owner.began {
		w.owner = NameOwner{Name: e.Name, Group: e.Group, began: e.First}
	}
	w.Revision = max(w.Revision, e.Revision)
	w.ended = w.ended || e.Kind == records.KindEnded
	if (e.Kind == records.KindBase || e.Kind == records.KindChanges) && TimeAt(e.Last).After(w.Time) {
		w.Time = TimeAt(e.Last)
	}
	n[e.Group] = w
}

// lastWritten returns the last owner of the name that was written to.
func (n namesakes) lastWritten() (Written, bool) {
	all := slices.SortedFunc(maps.Values(n), func(a, b Written) int { return CompareOwners(a.owner, b.owner) })
	for i, w := range slices.Backward(all) {
		if w.Revision > EmptyRevision {
			w.hidden = i < len(all)-1
			return w, true
		}
	}
	return Written{}, false
}

// packedNames caches what the indexes of one timeline's packs say about each name. There may be
// thousands of packs, and an earlier timeline's packs are never sorted. So each is read once, and
// not again for every keyspace that is created.
type packedNames struct {
	// packs holds the keys of the packs that have been read.
	packs  map[string]bool
	byName map[string]namesakes
}

// update reads the indexes of the packs that are not in the cache yet. It starts over if a known
// pack is gone, because a purge may have removed a keyspace. It replaces r.Packs, the Reader's own
// cache of indexes.
func (p *packedNames) update(ctx context.Context, r *Reader) error {
	r.Packs = map[string][]records.LocatedSection{}
	for key := range p.packs {
		// An empty, non-nil entry makes ReadPacks skip the pack.
		r.Packs[key] = []records.LocatedSection{}
	}

	listed, err := r.ReadPacks(ctx)
	// listed is nil if listing the packs failed. After any other error, some indexes may have been
	// read.
	if listed == nil && err != nil {
		return err
	}

	for key := range p.packs {
		// ReadPacks left only those packs in r.Packs that still exist.
		if _, still := r.Packs[key]; !still {
			*p = packedNames{}
			return p.update(ctx, r)
		}
	}
	if p.packs == nil {
		p.packs = map[string]bool{}
		p.byName = map[string]namesakes{}
	}

	// Keep what was read even after an error, so that the next try has less to read.
	for key, sections := range r.Packs {
		for _, s := range sections {
			if p.byName[s.Extent.Name] == nil {
				p.byName[s.Extent.Name] = namesakes{}
			}
			p.byName[s.Extent.Name].add(s.Extent)
			p.packs[key] = true
		}
	}
	return err
}

// PastSearch searches the backup for the keyspaces that used given names. It is safe for concurrent
// use.
type PastSearch struct {
	// packedLock guards packed. It is a semaphore because it is held while packs are read, and a
	// waiter must be able to give up.
	packedLock *semaphore.Weighted
	packed     map[wire.ClusterID]*packedNames
}

// NewPastSearch returns a search with empty caches.
func NewPastSearch() *PastSearch {
	return &PastSearch{packedLock: semaphore.NewWeighted(1), packed: map[wire.ClusterID]*packedNames{}}
}

// inPacks returns, for each name, the keyspaces of that name in the packs of the timeline that r
// reads. It also drops the caches of all timelines that are not in timelines.
func (s *PastSearch) inPacks(
	ctx context.Context,
	r *Reader,
	timelines []wire.ClusterID,
	names []string,
) (map[string]namesakes, error) {
	if err := s.packedLock.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	defer s.packedLock.Release(1)

	maps.DeleteFunc(s.packed, func(timeline wire.ClusterID, _ *packedNames) bool {
		return !slices.Contains(timelines, timeline)
	})
	p := cmp.Or(s.packed[r.TimelineID], &packedNames{})
	s.packed[r.TimelineID] = p
	if err := p.update(ctx, r); err != nil {
		return nil, err
	}

	found := map[string]namesakes{}
	for _, name := range names {
		found[name] = maps.Clone(p.byName[name])
	}
	return found, nil
}

// Find returns, for each name, the last keyspace of that name that was written to. It searches the
// timelines in order, beginning with the present timeline, and takes the first result for each
// name.
//
// The packs of the present timeline are sorted soon after their upload. So they can hold the only
// data of a name only if its keyspace existed recently. recent reports whether that is possible for
// a name. Find skips those packs if recent is false for all names.
func (s *PastSearch) Find(
	ctx context.Context,
	b bucket.Bucket,
	timelines []wire.ClusterID,
	names []string,
	recent func(string) bool,
) (map[string]Written, error) {
	found := map[string]Written{}
	for i, timeline := range timelines {
		// Drop the names that were found in a newer timeline.
		names = slices.DeleteFunc(slices.Clone(names), func(name string) bool {
			return found[name].Group != 0
		})
		if len(names) == 0 {
			break
		}

		r := NewReader(b, timeline)
		var packed map[string]namesakes
		// Read the packs before the folders, so that a section which is sorted meanwhile is
		// not missed.
		if i > 0 || slices.ContainsFunc(names, recent) {
			var err error
			packed, err = s.inPacks(ctx, r, timelines, names)
			if err != nil {
				return nil, err
			}
		}

		sorted, err := r.endsInFolders(ctx, names)
		if err != nil {
			return nil, err
		}
		for _, name := range names {
			all := namesakes{}
			maps.Copy(all, packed[name])
			for _, p := range sorted[name] {
				all.add(p.Extent)
			}
			if w, has := all.lastWritten(); has {
				w.Timeline = r.Timeline()
				found[name] = w
			}
		}
	}
	return found, nil
}

// endsInFolders returns, by name, objects in the folders of the names. They include the last ones
// of each group.
//
// Most names that are asked for are new, and a single request shows that. So the inventory, which
// contains all keyspaces and may be large, is read only for a folder that takes more than one
// request.
func (r *Reader) endsInFolders(ctx context.Context, names []string) (map[string][]Piece, error) {
	listed := make([][]Piece, len(names))
	isShort := make([]bool, len(names))
	err := ListConcurrently(ctx, len(names), FetchesAtOnce, func(ctx context.Context, i int) error {
		listed[i], isShort[i] = r.listIfShort(ctx, names[i])
		return nil
	})
	if err != nil {
		return nil, err
	}

	ends := map[string][]Piece{}
	var long []string
	for i, name := range names {
		if isShort[i] {
			ends[name] = listed[i]
		} else {
			long = append(long, name)
		}
	}
	if len(long) == 0 {
		return ends, nil
	}

	pieces, err := r.endsInLongFolders(ctx, long)
	for _, p := range pieces {
		ends[p.Name] = append(ends[p.Name], p)
	}
	return ends, err
}

// PageObjects is the number of objects on a full page of a listing of S3.
const PageObjects = 1000

// listIfShort returns the objects in the folder of a name, if one request lists them all. It
// reports false if they fill a page, or if the request fails.
func (r *Reader) listIfShort(ctx context.Context, name string) (pieces []Piece, isShort bool) {
	return r.listFolderIfShort(ctx, records.KeyspacesFolder(r.TimelineID, name))
}

// listFolderIfShort is listIfShort for any folder.
func (r *Reader) listFolderIfShort(ctx context.Context, folder string) (pieces []Piece, isShort bool) {
	count := 0
	// A listing with retries yields nothing until it reads a whole subfolder.
	listing := WithoutRetries(r.Bucket).List(ctx, folder)
	for o, err := range withProgress(ctx, listing) {
		count++
		if err != nil || count == PageObjects {
			return nil, false
		}
		if e, ours := records.ParseKey(r.TimelineID, o.Key); ours {
			pieces = append(pieces, Piece{Extent: e, Object: o})
		}
	}
	return pieces, true
}

// endsInLongFolders returns the objects of the names that the inventory lists. It lists the folder
// of a name that is not in the inventory, or whose last object may not have the latest time.
func (r *Reader) endsInLongFolders(ctx context.Context, names []string) ([]Piece, error) {
	v, err := r.currentInventory(ctx, records.KeyspacesFolder(r.TimelineID, ""))
	if err != nil && !errors.Is(err, ErrInventoryUnusable) {
		return nil, err
	} else if err != nil || !v.Complete {
		return r.listFolders(ctx, names)
	}

	known, disordered := map[string][]Piece{}, map[string]bool{}
	for id := range v.Entries {
		if slices.Contains(names, id.Name) {
			known[id.Name] = append(known[id.Name], v.Pieces(r.TimelineID, id)...)
			disordered[id.Name] = disordered[id.Name] || v.disordered[id]
		}
	}

	var pieces []Piece
	var toList []string
	for _, name := range names {
		if len(known[name]) == 0 || disordered[name] {
			toList = append(toList, name)
		} else {
			pieces = append(pieces, known[name]...)
		}
	}
	listed, err := r.listFolders(ctx, toList)
	return append(pieces, listed...), err
}

// FindLineage returns the timeline own and its predecessors back to the time since, newest first.
// found holds all timelines in the bucket, and name is the cluster's name.
//
// An earlier timeline with the same cluster id is always a predecessor. But a cluster that is
// restored, or bootstrapped again with another CA, has another id. So a timeline with the same
// cluster name counts as a predecessor too, unless it was still written to when its successor
// began.
func FindLineage(
	ctx context.Context,
	b bucket.Bucket,
	found map[wire.ClusterID]FoundTimeline,
	own FoundTimeline,
	name string,
	since int64,
) ([]wire.ClusterID, error) {
	// next is the oldest timeline accepted so far, and so the successor of the timeline that is
	// examined.
	timelines, next := []wire.ClusterID{own.ID}, own
	newestFirst := slices.SortedFunc(maps.Values(found), func(a, b FoundTimeline) int {
		return cmp.Compare(b.Began, a.Began)
	})
	for _, timeline := range newestFirst {
		// Every remaining timeline had ended when next began, which was before since.
		if next.Began < since {
			break
		}
		if timeline.ID == own.ID || timeline.Began > own.Began {
			continue
		}
		if timeline.Cluster != next.Cluster {
			if timeline.Name(ctx, b) != name {
				continue
			}
			// These are the times at which the timeline was written to.
			times, err := timeline.Times(ctx, b)
			if err != nil {
				return nil, err
			} else if len(times) == 0 || slices.Max(times) > next.Began {
				continue
			}
		}
		timelines, next = append(timelines, timeline.ID), timeline
	}
	// timeline.Name reports no error. If ctx ended, a predecessor may have been skipped only
	// because its name was not read, so the result must not be used.
	return timelines, ctx.Err()
}

// LastWritten returns the last keyspace of a name that was ever written to, in the timeline that r
// reads or in one of its predecessors. It needs no private key.
func (r *Reader) LastWritten(ctx context.Context, name string) (_ Written, found bool, _ error) {
	if err := catalog.CheckKeyspaceName(name); err != nil {
		return Written{}, false, err
	}
	timelines, err := r.Lineage(ctx)
	if err != nil {
		return Written{}, false, err
	}
	return r.LastWrittenIn(ctx, timelines, name)
}

// Lineage returns the timeline that r reads and all its predecessors, newest first.
func (r *Reader) Lineage(ctx context.Context) ([]wire.ClusterID, error) {
	all, err := FindTimelines(ctx, r.Bucket)
	if err != nil {
		return nil, err
	}
	return FindLineage(ctx, r.Bucket, all, r.Found, r.Found.Name(ctx, r.Bucket), 0)
}

// LastWrittenIn returns the last keyspace of a name that was written to, from the first of the
// timelines that contains one.
func (r *Reader) LastWrittenIn(
	ctx context.Context,
	timelines []wire.ClusterID,
	name string,
) (_ Written, found bool, _ error) {
	written, err := NewPastSearch().Find(ctx, r.Bucket, timelines, []string{name}, func(string) bool {
		return true
	})
	w, found := written[name]
	return w, found, err
}

// Flags returns the flags with which `flotilla keyspace restore` selects w. present is the id of
// the present timeline. The result timeline is "" if w is in that timeline, and otherwise "--life
// ID " with a trailing space. The result moment is "--at TIME".
func (w Written) Flags(present string) (timeline, moment string) {
	if w.Timeline != present {
		timeline = "--life " + w.Timeline + " "
	}
	return timeline, "--at " + FormatTime(w.Time.UnixMilli())
}

// DescribePast returns w in the form that is shown to an operator. present is the cluster's present
// timeline, and view is its catalog.
func DescribePast(w Written, name string, present wire.ClusterID, view *catalog.View) ops.PastKeyspace {
	timeline, moment := w.Flags(present.String())
	// The keyspace was deleted, and not lost, if the backup recorded that. For the present timeline
	// (timeline == ""), the catalog may know it too.
	k := ops.PastKeyspace{Name: name, Deleted: w.ended || (timeline == "" && IsDeleted(view, w.Group))}
	k.Known = fmt.Sprintf("the backup has its revision %d of %s", w.Revision, FormatTime(w.Time.UnixMilli()))
	// If no later keyspace owns this name, the restore finds w without --at, so the flag is left
	// out of the command. It goes into k.Moment instead, because it will be needed once an empty
	// keyspace takes the name.
	if !w.hidden {
		k.Moment, moment = moment, ""
	}
	k.Restore = strings.TrimSpace("flotilla keyspace restore " + name + " " + timeline + moment)
	return k
}
