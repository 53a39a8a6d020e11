package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/storage"
)

// A bucket's lifecycle rules can take objects away in two ways. An expired object is missing from
// the listing, with or without versioning. An archived object is listed as usual, but cannot be
// read. An audit counts both as lost, so that the newest state is shipped again.
//
// That does not bring earlier moments back, and the rule strikes again. So status warns for as long
// as the bucket has such a rule, or has archived objects.

// lifecycleReport is what an audit has found of the bucket's lifecycle.
type lifecycleReport struct {
	// rules is empty also if the nodes may not read them.
	rules []storage.Rule
	// archived names the groups that have archived objects, sorted.
	archived []string
}

// describe returns the text and the advice of the warning, if there is one. r may be nil.
func (r *lifecycleReport) describe() (text phrase.Phrase, next phrase.Step, found bool) {
	switch {
	case r == nil:
	case len(r.rules) > 0:
		verb := "expires"
		if r.rules[0].Archives {
			verb = "archives"
		}
		text = phrase.Of("the bucket's lifecycle rule %s %s objects that a restore needs",
			fmt.Sprintf("%.64q", r.rules[0].ID), verb)
		next = phrase.Next("remove_rule", "remove that rule, or exclude the backup's prefix from it; "+
			"then repeat `flotilla backup configure` with the same flags")
		return text, next, true
	case len(r.archived) > 0:
		text = phrase.Of("the bucket has archived objects that a restore needs, of %s", abbreviateNames(r.archived))
		next = phrase.Next("restore_objects", "stop what archives them, restore them in the bucket, and copy them "+
			"to the class STANDARD; then repeat `flotilla backup configure` with the same flags")
		return text, next, true
	}
	return text, next, false
}

// harmfulRules returns the bucket's rules that harm the backup. Reading them needs a right that the
// backup does not demand, and some servers have no rules, so a failure is no error.
func (t *target) harmfulRules(ctx context.Context) []storage.Rule {
	b, hasRules := t.bucket.(storage.RuleReader)
	if !hasRules {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	rules, _ := b.HarmfulRules(ctx, t.cluster.String()+"/")
	return rules
}

// archiveSearch finds the archived objects in the listing of an audit. A storage class only raises
// the suspicion, and a read of one byte decides. A bucket with ordinary classes costs no request.
type archiveSearch struct {
	bucket bucket.Bucket
	// suspects has the storage.Class of each key that was listed, may be archived, and has not been
	// decided yet.
	suspects sync.Map
	// verdicts says whether the last object that was read of each sample was archived.
	verdicts map[sample]bool
	names    []string
}

// sample stands for the objects of a class that a newest state needs, or for the others.
type sample struct {
	class  storage.Class
	needed bool
}

// newArchiveSearch returns a search, and the context for the listings that it covers.
func newArchiveSearch(ctx context.Context, b bucket.Bucket) (*archiveSearch, context.Context) {
	a := &archiveSearch{bucket: retryingBucket{b}, verdicts: map[sample]bool{}}
	return a, storage.WatchListings(ctx, func(key string, class storage.Class) { a.suspects.Store(key, class) })
}

// removeArchived takes the archived pieces out of a history. A section of a pack stays, because its
// index has just been read.
func (a *archiveSearch) removeArchived(ctx context.Context, history *keyspaceHistory) error {
	var newest wire.Index
	for _, p := range history.pieces {
		if p.Kind == kindBase || p.Kind == kindSnapshot {
			newest = max(newest, p.To)
		}
	}

	var readable []piece
	subject := history.pieces[0].subject()
	slices.SortStableFunc(history.pieces, func(x, y piece) int { return cmp.Compare(y.To, x.To) })
	for _, p := range history.pieces {
		needed := p.To >= newest
		archived, err := a.isArchived(ctx, p.object.Key, needed)
		switch {
		case err != nil:
			return err
		case !archived || p.packed != nil || p.Kind == kindBegan || p.Kind == kindEnded:
			// Of the last two, only the names are read.
			readable = append(readable, p)
		case needed:
			newest = 0 // The newest state now depends on the older pieces.
		}
	}
	if len(readable) < len(history.pieces) {
		a.names = append(a.names, subject)
	}
	history.pieces = readable
	return nil
}

// isArchived decides on one object. Of those that no newest state needs, it reads one of each
// class, so that the requests do not grow with the backup's age.
func (a *archiveSearch) isArchived(ctx context.Context, key string, needed bool) (bool, error) {
	class, suspect := a.suspects.LoadAndDelete(key)
	if !suspect {
		return false, nil
	}
	of := sample{class.(storage.Class), needed}
	if archived, known := a.verdicts[of]; known && (!needed || speaksForAll(of.class, archived)) {
		return archived, nil
	}

	_, err := fetch(ctx, a.bucket, key, 0, 1)
	switch {
	case errors.Is(err, bucket.ErrMissing): // It was deleted since the listing.
		return false, nil
	case err != nil && !errors.Is(err, storage.ErrArchived):
		return false, fmt.Errorf("read %s: %w", key, err)
	}
	a.verdicts[of] = err != nil
	return err != nil, nil
}

// speaksForAll reports whether the verdict on one object holds for the others of its class.
func speaksForAll(class storage.Class, archived bool) bool {
	switch class {
	case storage.Tiering:
		return false
	case storage.Glacier, storage.DeepArchive:
		return archived // Somebody may have restored just this object.
	}
	return true
}

// result returns the names of the groups with archived objects, once all histories were seen. The
// suspects that are left then include the packs whose index could not be read.
func (a *archiveSearch) result(ctx context.Context) ([]string, error) {
	for key := range a.suspects.Range {
		if _, isPack := packTime(key.(string)); !isPack {
			continue
		}
		if archived, err := a.isArchived(ctx, key.(string), false); err != nil {
			return nil, err
		} else if archived {
			a.names = append(a.names, "changes that were not sorted yet")
		}
	}
	slices.Sort(a.names)
	return slices.Compact(a.names), nil
}
