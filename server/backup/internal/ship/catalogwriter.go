package ship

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
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
)

const (
	// minDiffedBytes is the size from which a catalog is saved as a diff. A smaller one needs about
	// as much space as a diff and its share of the anchors.
	minDiffedBytes = 4 << 10
)

// CatalogWriter decides whether a catalog is saved whole or as a diff, and uploads it
// (DESIGN.md#saved-catalogs). A diff builds on an earlier catalog, its anchor, which is stored
// twice; the second object is the spare. A whole catalog and the diffs that build on it are a run.
//
// Invariants:
//   - A catalog becomes an anchor only after this process stored both of its objects, in the
//     present series. So no diff builds on a failed upload, on another node's upload, or on an
//     object that is encrypted to another key.
//   - A run lasts at most RunLength, and the retention keeps each catalog for longer than that. So
//     no node removes an anchor that is in use, even if it did not see the diffs.
//
// Only the upload job of group 0 may call Put and takeOver. The zero value is ready for use.
type CatalogWriter struct {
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
	// isClosed says that no further catalog may build on the anchors. Either one is missing or
	// damaged, or another process saved them. In the second case only the whole catalog is known,
	// without its file.
	isClosed bool
}

// anchor is a saved catalog on which the next ones may build.
type anchor struct {
	contents.Piece
	file []byte
	// spent is the total size of the diffs that build directly on this anchor.
	spent int64
}

// RunLength returns how long catalogs build on the same whole one. A run expires as one, so this is
// also how much longer the retention may keep a catalog.
func RunLength(keep time.Duration) time.Duration { return min(keep/4, 24*time.Hour) }

// belongsTo reports whether run, which may be nil, was saved to t.
func (run *catalogRun) belongsTo(t *local.Target) bool {
	return run != nil && run.series == t.Settings.Series && run.timeline == t.TimelineID
}

// isOver reports whether the run may get no further diff at the time now, in Unix milliseconds.
func (run *catalogRun) isOver(t *local.Target, now int64) bool {
	began := run.anchors[0].Last
	return now-began >= RunLength(t.Keep()).Milliseconds() || contents.IsFuture(began, now)
}

// forget makes the next catalog a whole one.
func (w *CatalogWriter) forget() { w.run.Store(nil) }

// dueIndex reports whether the catalog must be saved even if it is unchanged, and returns the index
// of the diff to replace. The newest catalog never expires. If it stayed a diff, its anchors would
// keep deleted tenants for ever.
func (w *CatalogWriter) dueIndex(t *local.Target) (_ wire.Index, isDue bool) {
	if run := w.run.Load(); run != nil && run.hasDiffs && run.isOver(t, time.Now().UnixMilli()) {
		return run.newest, true
	}
	return 0, false
}

// takeOver adopts the run of newest, which an earlier coordinator saved, in order to end it in
// time. It reports false unless the whole catalog of that run is known to be intact.
func (w *CatalogWriter) takeOver(ctx context.Context, t *local.Target, newest contents.Piece) bool {
	if !newest.IsDiff() {
		return true
	}
	// Leave the job enough time to save the catalog instead.
	ctx, cancel := context.WithTimeout(ctx, jobTimeout/2)
	defer cancel()
	r := t.Reader()
	snapshots, err := r.ListPieces(ctx, []string{records.WholeCatalogPrefix(t.TimelineID, newest.From)})
	if err == nil && len(snapshots) == 0 {
		// A directory cannot be listed by a prefix of a file name.
		snapshots, err = r.FindSnapshots(ctx, wire.MetadataGroup, contents.WholeHistory)
	}
	snapshots = slices.DeleteFunc(snapshots, func(p contents.Piece) bool {
		return p.From != newest.From || p.IsDiff()
	})
	whole := contents.LastPiece(contents.WithSparesFolded(snapshots))
	if err != nil || !whole.HasSpare() {
		return false
	}
	w.run.Store(&catalogRun{
		series:   t.Settings.Series,
		timeline: t.TimelineID,
		anchors:  []anchor{{Piece: whole}},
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
func (w *CatalogWriter) checkAnchors(ctx context.Context, t *local.Target) (intact bool, _ error) {
	run := w.run.Load()
	// Nothing builds on a whole catalog whose run ended without a diff, so its spare expires.
	if !run.belongsTo(t) || (!run.hasDiffs && run.isOver(t, time.Now().UnixMilli())) {
		return true, nil
	}
	r := t.Reader()
	for _, o := range objectsOf(run.anchors) {
		if intact, err := r.IsIntact(ctx, o); err != nil {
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
		objects = append(objects, a.Object, a.Spare)
	}
	return objects
}

// Put stores the snapshot file of a catalog, and returns its key. e and tied describe it as a whole
// one. l is the cluster's upgrade level.
func (w *CatalogWriter) Put(
	ctx context.Context,
	t *local.Target,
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
	run := &catalogRun{
		series:   t.Settings.Series,
		timeline: t.TimelineID,
		newest:   e.To,
		anchors:  was.anchorsFor(ctx, t, e),
	}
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

	saved := contents.Piece{Extent: e}
	if len(run.anchors) < contents.MaxAnchors {
		spare, err := putSnapshot(ctx, t, contents.SpareOf(e), tied, content)
		if err != nil {
			return "", err
		}
		saved.Spare = spare
	}
	object, err := putSnapshot(ctx, t, e, tied, content)
	if err != nil {
		return "", err
	}
	saved.Object = object
	if saved.HasSpare() {
		run.anchors = append(run.anchors, anchor{Piece: saved, file: file})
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
// The diffs of one anchor grow, because each repeats the changes of the earlier ones. So an anchor
// is replaced once its diffs take as much space as its two objects.
func (run *catalogRun) anchorsFor(ctx context.Context, t *local.Target, e records.Extent) []anchor {
	if !run.belongsTo(t) || run.isClosed || run.isOver(t, e.Last) {
		return nil
	}
	anchors := run.anchors
	for len(anchors) > 0 {
		last := anchors[len(anchors)-1]
		// Readers require an anchor's index to be lower than its diff's.
		if last.spent < last.Object.Size+last.Spare.Size && last.To < e.To {
			break
		}
		anchors = anchors[:len(anchors)-1]
	}

	// A deletion relies on this catalog as soon as it is saved, so a loss cannot wait for the next
	// audit. The last byte shows that an object is there, and is neither cut off nor archived.
	objects := objectsOf(anchors)
	err := contents.ListConcurrently(ctx, len(objects), contents.FetchesAtOnce, func(ctx context.Context, i int) error {
		_, err := contents.Fetch(ctx, t.Bucket, objects[i].Key, objects[i].Size-1, 1)
		return err
	})
	if err != nil {
		return nil
	}
	return slices.Clone(anchors)
}

// diffTo returns the encoded diff that turns a into file. It checks that the diff applies, because
// nothing else does until somebody needs the backup.
func (a *anchor) diffTo(l level.Level, file []byte) ([]byte, error) {
	diff := records.NewCatalogDiff(l, a.file, file)
	diff.Anchor, diff.Spare = contents.EntryOf(a.Piece), contents.EntryOf(a.SparePiece())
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
	t *local.Target,
	e records.Extent,
	tied records.Ties,
	content []byte,
) (bucket.Object, error) {
	var stored byteio.CountingWriter
	err := t.PutPiece(ctx, e, func(w *records.ObjectWriter) error {
		stored.To, w.Out = w.Out, &stored
		return w.AddSmall(e, tied, content)
	})
	return bucket.Object{Key: e.Key(t.TimelineID), Size: stored.N}, err
}
