package timeline

import (
	"bytes"
	"context"
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
)

// missingWritesRecord is a records.MissingWrites, with the changes that the leader of group 0 makes
// to it.
type missingWritesRecord records.MissingWrites

func (r missingWritesRecord) clone() missingWritesRecord {
	return missingWritesRecord{
		Covered: slices.Clone(r.Covered),
		Entries: slices.Clone(r.Entries),
		Kept:    slices.Clone(r.Kept),
		Visits:  slices.Clone(r.Visits),
		Settled: slices.Clone(r.Settled),
	}
}

func (r missingWritesRecord) equal(other missingWritesRecord) bool {
	return slices.Equal(r.Covered, other.Covered) &&
		slices.Equal(r.Entries, other.Entries) &&
		slices.Equal(r.Kept, other.Kept) &&
		slices.Equal(r.Visits, other.Visits) &&
		slices.Equal(r.Settled, other.Settled)
}

func (r missingWritesRecord) hasUndecided() bool {
	return slices.ContainsFunc(r.Entries, func(e records.MissingWritesEntry) bool { return e.Undecided })
}

// add appends the entries that r does not contain yet, unless they were settled.
func (r *missingWritesRecord) add(entries ...records.MissingWritesEntry) {
	known := setOf(r.Settled)
	for _, e := range r.Entries {
		known[e.ID()] = true
	}
	for _, e := range entries {
		if !known[e.ID()] {
			known[e.ID()] = true
			r.Entries = append(r.Entries, e)
		}
	}
}

// settle removes the entries for which isSelected is true.
func (r *missingWritesRecord) settle(isSelected func(records.MissingWritesEntry) bool) {
	for _, e := range r.Entries {
		if isSelected(e) {
			r.Settled = append(r.Settled, e.ID())
		}
	}
	r.Entries = slices.DeleteFunc(r.Entries, isSelected)
}

func setOf[T comparable](list []T) map[T]bool {
	set := map[T]bool{}
	for _, element := range list {
		set[element] = true
	}
	return set
}

// visitOf returns the visit of the former location with that series, which may not have begun.
func (r missingWritesRecord) visitOf(series uint64) records.Visit {
	for _, v := range r.Visits {
		if v.Series == series {
			return v
		}
	}
	return records.Visit{Series: series}
}

func (r *missingWritesRecord) setVisit(v records.Visit) {
	r.Visits = slices.DeleteFunc(r.Visits, func(other records.Visit) bool { return other.Series == v.Series })
	r.Visits = append(r.Visits, v)
}

// dropOutdated removes the visits of locations that the catalog no longer lists. It also settles
// the moves to the present location, whose timelines get entries of their own.
func (r *missingWritesRecord) dropOutdated(view *catalog.View) {
	r.Visits = slices.DeleteFunc(r.Visits, func(v records.Visit) bool {
		return !slices.ContainsFunc(view.FormerBackups(), func(f catalog.FormerBackup) bool {
			return f.Series == v.Series
		})
	})
	r.settle(func(e records.MissingWritesEntry) bool {
		return e.Note != "" && contents.IsAt(view.Backup(), e.Location, e.Endpoint)
	})
}

// timelinesHere returns the timelines that have entries, and are at the backup's present location.
func (r missingWritesRecord) timelinesHere() (timelines []wire.ClusterID) {
	for _, e := range r.Entries {
		if e.Location == "" && !slices.Contains(timelines, e.Timeline) {
			timelines = append(timelines, e.Timeline)
		}
	}
	return timelines
}

// carry adds what the leader remembers in old, the record that it kept under the settings was. So a
// move needs nothing from the former location, which may be down. Without a move it adds only the
// entries of other locations, which the present one may have failed to store.
func (r *missingWritesRecord) carry(old missingWritesRecord, was, now catalog.Backup) {
	hasMoved := !contents.IsAt(was, now.To, now.Endpoint)
	old = old.clone()
	old.Entries = slices.DeleteFunc(old.Entries, func(e records.MissingWritesEntry) bool {
		return e.Location == "" && !(hasMoved && e.Confirmed)
	})
	r.takeOver(old, was)
}

// takeOver merges the record of the location former into r.
func (r *missingWritesRecord) takeOver(other missingWritesRecord, former catalog.Backup) {
	isSettled := setOf(r.Settled)
	for _, id := range other.Settled {
		if !isSettled[id] {
			isSettled[id] = true
			r.Settled = append(r.Settled, id)
		}
	}
	r.Entries = slices.DeleteFunc(r.Entries, func(e records.MissingWritesEntry) bool { return isSettled[e.ID()] })

	entries := slices.Clone(other.Entries)
	for i := range entries {
		if e := &entries[i]; e.Location == "" {
			e.Location, e.Endpoint = former.To, former.Endpoint
		}
	}
	r.add(entries...)
	for _, v := range other.Visits {
		if own := r.visitOf(v.Series); !own.Compared && !own.Ended && own != v {
			r.setVisit(v)
		}
	}
}

func (r missingWritesRecord) store(ctx context.Context, t *local.Target) error {
	return t.Bucket.Put(ctx, records.MissingWritesKey(t.TimelineID), bytes.NewReader(records.MissingWrites(r).Encode()))
}

// readMissingWritesRecord returns the record in the folder of a timeline. A damaged one counts as
// missing, so that the earlier timelines are judged again.
func readMissingWritesRecord(
	ctx context.Context,
	b bucket.Bucket,
	timeline wire.ClusterID,
) (_ missingWritesRecord, exists bool, _ error) {
	objects, err := contents.ListEarlierFolder(ctx, b, timeline)
	i := slices.IndexFunc(objects, func(o bucket.Object) bool { return o.Key == records.MissingWritesKey(timeline) })
	if err != nil || i < 0 {
		return missingWritesRecord{}, false, err
	}
	object, err := contents.FetchEarlier(ctx, b, objects[i])
	stored, isIntact := records.DecodeMissingWrites(object)
	return missingWritesRecord(stored), isIntact, err
}
