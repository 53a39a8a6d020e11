package ship

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/storage"
)

// archiveSearch finds the archived objects among those that an audit lists. An archived object was
// moved to a cold storage class, and cannot be read until somebody restores it.
//
// A listing gives the storage class of each object. Some classes mean that the object may be
// archived, and such an object is a suspect. Only an attempt to read one byte of it tells for
// certain. So the search makes no request in a bucket with only ordinary classes.
//
// To save requests, the search often lets one object stand for the others of its class. It is more
// careful with the needed objects, which are the ones that a restore of a group's newest state
// would read.
type archiveSearch struct {
	bucket bucket.Bucket
	// suspects maps the key of each unexamined suspect to its storage.Class.
	suspects sync.Map
	// verdicts records, for each category, whether its most recently read object was archived.
	verdicts map[objectCategory]bool
	// names lists the groups in which archived objects were found.
	names []string
}

// objectCategory identifies objects that are alike, so that one may stand for all. They share a
// storage class, and are either all needed or all not needed.
type objectCategory struct {
	class  storage.Class
	needed bool
}

// newArchiveSearch returns a search and a context. Every listing that is made with that context
// adds its suspects to the search.
func newArchiveSearch(ctx context.Context, b bucket.Bucket) (*archiveSearch, context.Context) {
	a := &archiveSearch{bucket: contents.RetryingBucket{Bucket: b}, verdicts: map[objectCategory]bool{}}
	return a, storage.WatchListings(ctx, func(key string, class storage.Class) { a.suspects.Store(key, class) })
}

// removeArchived removes the archived pieces from history.
func (a *archiveSearch) removeArchived(ctx context.Context, history *contents.History) error {
	// newestCopy is the log index of the newest full copy of the state.
	var newestCopy wire.Index
	for _, p := range history.Pieces {
		if p.Kind == records.KindBase || p.Kind == records.KindSnapshot {
			newestCopy = max(newestCopy, p.To)
		}
	}

	var readable []contents.Piece
	subject := contents.SubjectOf(history.Pieces[0].Extent)
	// Go from the newest piece to the oldest. A restore needs the pieces from the newest copy on.
	// If one of those is archived, it may have to fall back on any older piece.
	needsOlder := false
	slices.SortStableFunc(history.Pieces, func(x, y contents.Piece) int { return cmp.Compare(y.To, x.To) })
	for _, p := range history.Pieces {
		needed := p.To >= newestCopy || needsOlder
		archived, err := a.examine(ctx, p.Object.Key, needed)
		switch {
		case err != nil:
			return err
		case !archived || survivesArchiving(p):
			readable = append(readable, p)
		case needed:
			needsOlder = true
		}
	}
	if len(readable) < len(history.Pieces) {
		a.names = append(a.names, subject)
	}
	history.Pieces = readable
	return nil
}

// survivesArchiving reports whether p is kept even if its object counts as archived. A section of a
// pack is kept, because the pack's index was just read. The markers for the beginning and the end
// of a group are kept, because only their keys are used.
func survivesArchiving(p contents.Piece) bool {
	return p.Packed != nil || p.Kind == records.KindBegan || p.Kind == records.KindEnded
}

// examine reports whether the object with the given key is archived. It removes the object from the
// suspects, so that result does not examine it again. A second call for the same key returns false.
func (a *archiveSearch) examine(ctx context.Context, key string, needed bool) (bool, error) {
	class, suspect := a.suspects.LoadAndDelete(key)
	if !suspect {
		return false, nil
	}
	category := objectCategory{class.(storage.Class), needed}
	if archived, known := a.verdicts[category]; known && category.mayReuse(archived) {
		return archived, nil
	}

	_, err := contents.Fetch(ctx, a.bucket, key, 0, 1)
	switch {
	case errors.Is(err, bucket.ErrMissing): // It was deleted since the listing.
		return false, nil
	case err != nil && !errors.Is(err, storage.ErrArchived):
		return false, fmt.Errorf("read %s: %w", key, err)
	}
	archived := errors.Is(err, storage.ErrArchived)
	a.verdicts[category] = archived
	return archived, nil
}

// mayReuse reports whether the verdict on one object of the category can stand for the next one.
func (c objectCategory) mayReuse(archived bool) bool {
	if !c.needed {
		// One read for each class must do, or the requests would grow with the backup's age.
		return true
	}
	switch c.class {
	case storage.Tiering:
		// This class archives each object separately, once it stays unread for a while.
		return false
	case storage.Glacier, storage.DeepArchive:
		// These classes archive all their objects. If one was readable, somebody may have restored
		// just that one.
		return archived
	}
	return true
}

// result returns the sorted names of the groups with archived objects. Call it after removeArchived
// was called for all histories.
//
// It also examines the packs among the remaining suspects. The index of an archived pack cannot be
// read, so the pack appears in no history, and its groups are unknown. It is reported as changes
// that were not sorted yet.
func (a *archiveSearch) result(ctx context.Context) ([]string, error) {
	for key := range a.suspects.Range {
		if _, isPack := records.PackTime(key.(string)); !isPack {
			continue
		}
		if archived, err := a.examine(ctx, key.(string), false); err != nil {
			return nil, err
		} else if archived {
			a.names = append(a.names, "changes that were not sorted yet")
		}
	}
	slices.Sort(a.names)
	return slices.Compact(a.names), nil
}
