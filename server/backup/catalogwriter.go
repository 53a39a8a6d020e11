package backup

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"flotilla/internal/format/level"
	"flotilla/internal/util/byteio"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
)

const (
	// minDiffedBytes is the size from which a catalog is saved as a diff. A smaller one takes about
	// as much as a diff does with its share of the anchors.
	minDiffedBytes = 4 << 10
)

// catalogWriter decides whether a catalog is saved whole or as a diff, and uploads it
// (DESIGN.md#saved-catalogs). catalogparts.go defines the words, and reads what it has written.
//
// Invariants:
//   - A catalog becomes an anchor only after this process has stored both of its objects, in the
//     present series. So no diff builds on a failed upload, on what another node has saved, or on
//     an object for another key.
//   - A run lasts at most runLength, and the retention keeps each catalog for longer than that. So
//     no node removes an anchor that is in use, even if it has not seen the diffs.
//
// Only the job of group 0 may call put and takeOver. The zero value is ready for use.
type catalogWriter struct {
	// run is nil if the next catalog must be whole. What it points to never changes.
	run atomic.Pointer[catalogRun]
}

// catalogRun is the state of the run to which the newest catalog belongs.
type catalogRun struct {
	series   uint64
	timeline wire.ClusterID
	// anchors begins with the whole catalog, and each further one is a diff of the one before it.
	// It is never empty.
	anchors  []anchor
	hasDiffs bool
	// newest is the index of the run's last catalog.
	newest wire.Index
	// isClosed says that no further catalog may build on the anchors. Either one is at fault, or
	// another process has saved them. Only the whole catalog is known then, without its file.
	isClosed bool
}

// anchor is a saved catalog on which the next ones may build.
type anchor struct {
	piece
	file []byte
	// spent is the size of the diffs that have built directly on it.
	spent int64
}

// runLength returns how long catalogs build on the same whole one. A run expires as one, so this is
// also how much longer the retention may keep a catalog.
func runLength(keep time.Duration) time.Duration { return min(keep/4, 24*time.Hour) }

// belongsTo reports whether run, which may be nil, was saved to t.
func (run *catalogRun) belongsTo(t *target) bool {
	return run != nil && run.series == t.settings.Series && run.timeline == t.timelineID
}

// isOver reports whether the run may get no further diff at the time now, in Unix milliseconds.
func (run *catalogRun) isOver(t *target, now int64) bool {
	began := run.anchors[0].Last
	return now-began >= runLength(t.keep()).Milliseconds() || isFuture(began, now)
}

// forget makes the next catalog a whole one.
func (w *catalogWriter) forget() { w.run.Store(nil) }

// dueIndex reports whether the catalog must be saved even if it has not changed, and returns the
// index of the diff that is to be replaced. The newest catalog never expires. If it stayed a diff,
// its anchors would keep deleted tenants for ever.
func (w *catalogWriter) dueIndex(t *target) (_ wire.Index, isDue bool) {
	if run := w.run.Load(); run != nil && run.hasDiffs && run.isOver(t, time.Now().UnixMilli()) {
		return run.newest, true
	}
	return 0, false
}

// takeOver notes the run of newest, which an earlier coordinator has saved, so that this one ends
// it in time. It reports false unless the whole catalog of that run is known to be intact.
func (w *catalogWriter) takeOver(ctx context.Context, t *target, newest piece) bool {
	if !newest.isDiff() {
		return true
	}
	// The job must have time left to save the catalog instead.
	ctx, cancel := context.WithTimeout(ctx, jobTimeout/2)
	defer cancel()
	r := t.reader()
	snapshots, err := r.listPieces(ctx, []string{records.WholeCatalogPrefix(t.timelineID, newest.From)})
	if err == nil && len(snapshots) == 0 {
		// A directory lists nothing for a part of a name.
		snapshots, err = r.findSnapshots(ctx, wire.MetadataGroup, wholeHistory)
	}
	snapshots = slices.DeleteFunc(snapshots, func(p piece) bool { return p.From != newest.From || p.isDiff() })
	whole := lastPiece(withSparesFolded(snapshots))
	if err != nil || !whole.hasSpare() {
		return false
	}
	w.run.Store(&catalogRun{
		series:   t.settings.Series,
		timeline: t.timelineID,
		anchors:  []anchor{{piece: whole}},
		hasDiffs: true,
		newest:   newest.To,
		isClosed: true,
	})
	intact, _ := w.checkAnchors(ctx, t)
	return intact
}

// checkAnchors reads the known anchors of the present run, and reports whether all their objects
// are intact. If not, no further catalog builds on them. It needs no private key, and fails only if
// the bucket does.
func (w *catalogWriter) checkAnchors(ctx context.Context, t *target) (intact bool, _ error) {
	run := w.run.Load()
	// Nothing builds on a whole catalog whose run has ended without a diff, so its spare expires.
	if !run.belongsTo(t) || (!run.hasDiffs && run.isOver(t, time.Now().UnixMilli())) {
		return true, nil
	}
	r := t.reader()
	for _, o := range objectsOf(run.anchors) {
		if intact, err := r.isIntact(ctx, o); err != nil {
			return false, err
		} else if !intact {
			// Keep the run, so that the next audit finds the fault again unless it is repaired.
			closed := *run
			closed.isClosed = true
			w.run.Store(&closed)
			return false, nil
		}
	}
	return true, nil
}

func objectsOf(anchors []anchor) (objects []bucket.Object) {
	for _, a := range anchors {
		objects = append(objects, a.object, a.spare)
	}
	return objects
}

// put stores the snapshot file of a catalog, and returns its key. e and tied describe it as a whole
// one. l is the cluster's upgrade level.
func (w *catalogWriter) put(
	ctx context.Context,
	t *target,
	l level.Level,
	e records.Extent,
	tied records.Ties,
	file []byte,
) (key string, _ error) {
	if !records.AllowsCatalogDiffs(l) || len(file) < minDiffedBytes || e.To == 0 {
		object, err := putSnapshot(ctx, t, e, tied, file)
		if err == nil {
			w.forget()
		}
		return object.Key, err
	}

	was := w.run.Load()
	run := &catalogRun{series: t.settings.Series, timeline: t.timelineID, newest: e.To, anchors: was.anchorsFor(ctx, t, e)}
	content := file
	e.From = e.To
	if len(run.anchors) > 0 {
		last := &run.anchors[len(run.anchors)-1]
		var err error
		content, err = last.diffTo(l, file)
		if err != nil {
			return "", err
		}
		last.spent += int64(len(content))
		e.From = last.From
		run.hasDiffs = true
	}

	saved := piece{Extent: e}
	if len(run.anchors) < maxAnchors {
		spare, err := putSnapshot(ctx, t, spareOf(e), tied, content)
		if err != nil {
			return "", err
		}
		saved.spare = spare
	}
	object, err := putSnapshot(ctx, t, e, tied, content)
	if err != nil {
		return "", err
	}
	saved.object = object
	if saved.hasSpare() {
		run.anchors = append(run.anchors, anchor{piece: saved, file: file})
	}
	// If the run was closed or forgotten meanwhile, its anchors are in doubt.
	if !w.run.CompareAndSwap(was, run) {
		run.isClosed = true
		w.run.Store(run)
	}
	return object.Key, nil
}

// anchorsFor returns a copy of the anchors on which the catalog e builds, or none if it must be
// whole. run may be nil.
//
// The diffs of one anchor grow, because each repeats the changes of those before it. So an anchor
// is replaced once they have cost as much as its two objects.
func (run *catalogRun) anchorsFor(ctx context.Context, t *target, e records.Extent) []anchor {
	if !run.belongsTo(t) || run.isClosed || run.isOver(t, e.Last) {
		return nil
	}
	anchors := run.anchors
	for len(anchors) > 0 {
		last := anchors[len(anchors)-1]
		// Readers insist that an anchor has a lower index than its diff.
		if last.spent < last.object.Size+last.spare.Size && last.To < e.To {
			break
		}
		anchors = anchors[:len(anchors)-1]
	}

	// A deletion relies on this catalog as soon as it is saved, so a loss cannot wait for the next
	// audit. The last byte shows that an object is there, and is neither cut off nor archived.
	objects := objectsOf(anchors)
	err := listConcurrently(ctx, len(objects), fetchesAtOnce, func(ctx context.Context, i int) error {
		_, err := Fetch(ctx, t.bucket, objects[i].Key, objects[i].Size-1, 1)
		return err
	})
	if err != nil {
		return nil
	}
	return slices.Clone(anchors)
}

// diffTo returns the content of the diff that makes file from a. It reads that back first, because
// nothing else does until somebody needs the backup.
func (a *anchor) diffTo(l level.Level, file []byte) ([]byte, error) {
	diff := records.NewCatalogDiff(l, a.file, file)
	diff.Anchor, diff.Spare = entryOf(a.piece), entryOf(a.sparePiece())
	content := diff.Encode()

	decoded, err := records.DecodeCatalogDiff(content)
	if err == nil {
		_, err = decoded.Apply(a.file)
	}
	if err != nil {
		return nil, fmt.Errorf("make the diff of the catalog: %w", err)
	}
	return content, nil
}

// putSnapshot stores an object with one section.
func putSnapshot(
	ctx context.Context,
	t *target,
	e records.Extent,
	tied records.Ties,
	content []byte,
) (bucket.Object, error) {
	var stored byteio.CountingWriter
	err := t.putPiece(ctx, e, func(w *records.ObjectWriter) error {
		stored.To, w.Out = w.Out, &stored
		return w.AddSmall(e, tied, content)
	})
	return bucket.Object{Key: e.Key(t.timelineID), Size: stored.N}, err
}
