package ship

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
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/storage"
)

// The owner of a bucket can give it lifecycle rules, which act on objects of a certain age. They
// can take objects away from the backup in two ways:
//
//   - A rule expires an object. The object is then missing from the listing, whether or not the
//     bucket keeps versions.
//   - A rule archives an object, by moving it to a cold storage class. The object is listed as
//     usual, but cannot be read.
//
// An audit counts both as lost, and the newest state of the group is shipped again. But the earlier
// states cannot be shipped again, and the rule will take the new objects too. So `flotilla status`
// warns for as long as such a rule or an archived object exists.

// lifecycleReport lists the harmful lifecycle rules and the archived objects that an audit found.
type lifecycleReport struct {
	// rules are the rules that harm the backup. It is also empty if the nodes may not read the
	// bucket's rules.
	rules []storage.Rule
	// archived names the groups with archived objects, sorted.
	archived []string
}

// LifecycleWarning returns the warning about the bucket's lifecycle rules, and the step that it
// advises. found is false if this node's last audit found nothing to warn of.
func (a *audits) LifecycleWarning() (text phrase.Phrase, next phrase.Step, found bool) {
	switch r := a.lifecycle.Load(); {
	case r == nil:
	case len(r.rules) > 0:
		verb := "expires"
		if r.rules[0].Archives {
			verb = "archives"
		}
		text = phrase.Of("the bucket's lifecycle rule %s %s objects that a restore needs",
			fmt.Sprintf("%.64q", r.rules[0].ID), verb)
		next = phrase.Next("remove_rule", "remove that rule, or exclude the backup's prefix from it; "+
			"then run `flotilla backup configure`")
		return text, next, true
	case len(r.archived) > 0:
		text = phrase.Of("the bucket has archived objects that are needed to restore %s",
			contents.AbbreviateNames(r.archived))
		next = phrase.Next("restore_objects", "stop what archives them, restore them in the bucket, and copy them "+
			"to the class STANDARD; then run `flotilla backup configure`")
		return text, next, true
	}
	return text, next, false
}

// harmfulRules returns the bucket's rules that harm the backup. It returns none if they cannot be
// read. That is no error, because the right to read them is optional, and some servers do not
// support rules.
func harmfulRules(ctx context.Context, t *local.Target) []storage.Rule {
	b, hasRules := local.WithoutCheck(t.Bucket).(storage.RuleReader)
	if !hasRules {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, local.ProbeTimeout)
	defer cancel()
	rules, _ := b.HarmfulRules(ctx, t.TimelineID.String()+"/")
	return rules
}

// archiveSearch finds the archived objects among those that an audit lists.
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

// objectCategory identifies a set of objects of which one may stand for the others. They share a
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
	// newest is the log index of the newest full copy of the state. The pieces that end at or after
	// it are needed.
	var newest wire.Index
	for _, p := range history.Pieces {
		if p.Kind == records.KindBase || p.Kind == records.KindSnapshot {
			newest = max(newest, p.To)
		}
	}

	var readable []contents.Piece
	subject := contents.SubjectOf(history.Pieces[0].Extent)
	// Go from the newest piece to the oldest.
	slices.SortStableFunc(history.Pieces, func(x, y contents.Piece) int { return cmp.Compare(y.To, x.To) })
	for _, p := range history.Pieces {
		needed := p.To >= newest
		archived, err := a.isArchived(ctx, p.Object.Key, needed)
		switch {
		case err != nil:
			return err
		case !archived || survivesArchiving(p):
			readable = append(readable, p)
		case needed:
			// A needed piece is archived. The newest state may have to be built from older pieces,
			// so all of those count as needed.
			newest = 0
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

// isArchived reports whether the object with the given key is archived. Of the suspects that are
// not needed, it reads only one in each class and assumes the same of the rest. So the number of
// requests does not grow with the backup's age. For a needed suspect, it reuses an earlier verdict
// only if verdictHoldsForClass allows that.
func (a *archiveSearch) isArchived(ctx context.Context, key string, needed bool) (bool, error) {
	class, suspect := a.suspects.LoadAndDelete(key)
	if !suspect {
		return false, nil
	}
	category := objectCategory{class.(storage.Class), needed}
	if archived, known := a.verdicts[category]; known && (!needed || verdictHoldsForClass(category.class, archived)) {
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

// verdictHoldsForClass reports whether the verdict on one object holds for the others of its class.
func verdictHoldsForClass(class storage.Class, archived bool) bool {
	switch class {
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
		if archived, err := a.isArchived(ctx, key.(string), false); err != nil {
			return nil, err
		} else if archived {
			a.names = append(a.names, "changes that were not sorted yet")
		}
	}
	slices.Sort(a.names)
	return slices.Compact(a.names), nil
}
