package read

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/storage"
)

// A versioned bucket keeps what a purge or a sorting deletes, as noncurrent versions. This file
// finds those with a keyspace's data. It deletes none. Versioning protects the backup against a
// stolen access key only if that key has no right to delete versions.

const (
	// maxOldPacks bounds the noncurrent packs whose indexes one search reads. Three busy nodes
	// leave as many in two days.
	maxOldPacks = 100_000
	// clockAllowance is how far the clock that dated a pack may be ahead of the one that dated a
	// deletion.
	clockAllowance = time.Hour
)

// VersionQuery says whose data FindOldVersions looks for. It is exported for flotilla's own
// packages.
type VersionQuery struct {
	// Names lists the names under which the backup stored the keyspaces.
	Names []string
	// Selects reports whether the group of that name is one of them.
	Selects func(name string, group wire.GroupID) bool
	// GoneBy is a time after which nothing of them was uploaded, or zero if none is known.
	GoneBy time.Time
}

// OldVersions describes the noncurrent versions that have data of some keyspaces. It is exported
// for flotilla's own packages.
type OldVersions struct {
	// Folders are the URLs below which they lie. It is empty if there are none.
	Folders []string
	// Unread says that the only ones found are packs which are old enough, but cannot be read.
	Unread error
	// Since is when the last one found ceased to be current, or zero.
	Since time.Time
	// Days is how long after that a rule of the bucket expires them. It is 0 if no rule does, or
	// if the rules cannot be read, which RulesError says.
	Days       int
	RulesError error
}

// KeepsVersions reports whether the bucket may still have objects that were deleted. It needs no
// rights beyond a purge's.
func KeepsVersions(ctx context.Context, r *contents.Reader) (bool, error) {
	versioner, canKeep := contents.WithoutRetries(r.Bucket).(storage.Versioner)
	if !canKeep {
		return false, nil
	}
	return versioner.KeepsVersions(ctx, records.ProbeKey(r.TimelineID))
}

// FindOldVersions looks for noncurrent versions with data of the keyspaces that q selects. An error
// means that there may be some, and comes with a result for the whole backup.
func FindOldVersions(ctx context.Context, r *contents.Reader, q VersionQuery) (OldVersions, error) {
	versioner, canKeep := contents.WithoutRetries(r.Bucket).(storage.Versioner)
	if !canKeep {
		return OldVersions{}, nil
	}
	s := versionSearch{VersionQuery: q, bucket: versioner, timeline: r.TimelineID}
	err := s.searchFolders(ctx)
	// The packs are costly to search, and became noncurrent no later than the purge.
	if err == nil && len(s.folders) == 0 {
		err = s.searchPacks(ctx)
	}
	switch packs := records.PacksFolder(r.TimelineID); {
	case len(s.folders) > 0:
		s.note(packs, storage.Version{}) // All changes have passed through packs.
		err = nil
	case err != nil:
		s.folders = []string{r.Timeline() + "/"}
	default:
		return OldVersions{}, nil
	}

	found := OldVersions{Since: s.since, Unread: s.unread}
	for _, folder := range s.folders {
		found.Folders = append(found.Folders, strings.TrimSuffix(r.URL, "/")+"/"+folder)
	}
	found.Days, found.RulesError = s.daysToExpiry(ctx)
	return found, err
}

// versionSearch is one call of FindOldVersions. The last three fields describe what it found.
type versionSearch struct {
	VersionQuery
	bucket   storage.Versioner
	timeline wire.ClusterID
	folders  []string
	since    time.Time
	unread   error
}

func (s *versionSearch) note(folder string, v storage.Version) {
	if !slices.Contains(s.folders, folder) {
		s.folders = append(s.folders, folder)
	}
	if v.Since.After(s.since) {
		s.since = v.Since
	}
}

// hasData reports whether e is data of a selected keyspace, and no mere mark.
func (s *versionSearch) hasData(e records.Extent) bool {
	return (e.Kind == records.KindBase || e.Kind == records.KindChanges) && s.Selects(e.Name, e.Group)
}

func (s *versionSearch) searchFolders(ctx context.Context) error {
	for _, name := range s.Names {
		for v, err := range s.bucket.NoncurrentVersions(ctx, records.KeyspacesFolder(s.timeline, name)) {
			if err != nil {
				return fmt.Errorf("list them: %w", err)
			}
			if e, ok := records.ParseKey(s.timeline, v.Key); ok && s.hasData(e) {
				s.note(records.HistoryID{Name: e.Name, Group: e.Group}.Folder(s.timeline), v)
			}
		}
	}
	return nil
}

// searchPacks reads the indexes of the noncurrent packs from the newest on, until one may have
// the data.
func (s *versionSearch) searchPacks(ctx context.Context) error {
	packs, err := s.listOldPacks(ctx)
	if err != nil {
		return err
	}
	slices.Reverse(packs)
	for some := range slices.Chunk(packs, contents.FetchesAtOnce) {
		hasData, faults := make([]bool, len(some)), make([]error, len(some))
		var reading errgroup.Group
		for i, v := range some {
			reading.Go(func() error {
				return guard.Catch(func() error {
					hasData[i], faults[i] = s.packHasData(ctx, v)
					return nil
				})
			})
		}
		if err := errors.Join(reading.Wait(), ctx.Err()); err != nil {
			return err
		}

		for i, v := range some {
			// New noncurrent packs appear all the time. If those counted without the right to read
			// versions, no purge would ever be complete.
			if hasData[i] || (faults[i] != nil && !s.isLater(v, 0)) {
				s.note(records.PacksFolder(s.timeline), v)
				s.unread = cmp.Or(s.unread, faults[i])
			}
		}
		if slices.Contains(hasData, true) {
			s.unread = nil
		}
		if len(s.folders) > 0 {
			return nil
		}
	}
	return nil
}

// listOldPacks returns the noncurrent packs that are old enough to have the data, oldest first.
func (s *versionSearch) listOldPacks(ctx context.Context) (packs []storage.Version, _ error) {
	for v, err := range s.bucket.NoncurrentVersions(ctx, records.PacksFolder(s.timeline)) {
		switch _, isPack := records.PackTime(v.Key); {
		case err != nil:
			return nil, fmt.Errorf("list them: %w", err)
		case !isPack:
			// Somebody else put it there.
		case s.isLater(v, clockAllowance):
			return packs, nil // A pack's key begins with its time.
		case len(packs) == maxOldPacks:
			return nil, fmt.Errorf("more than %d packs would have to be read", maxOldPacks)
		default:
			packs = append(packs, v)
		}
	}
	return packs, nil
}

// isLater reports whether the pack v was begun more than margin after the keyspaces were gone.
func (s *versionSearch) isLater(v storage.Version, margin time.Duration) bool {
	ms, _ := records.PackTime(v.Key)
	return !s.GoneBy.IsZero() && time.UnixMilli(ms).After(s.GoneBy.Add(margin))
}

func (s *versionSearch) packHasData(ctx context.Context, v storage.Version) (bool, error) {
	sections, err := records.ReadIndex(s.timeline, v.Size, func(offset, length int64) ([]byte, error) {
		return s.bucket.ReadVersion(ctx, v, offset, length)
	})
	return slices.ContainsFunc(sections, func(at records.LocatedSection) bool { return s.hasData(at.Extent) }), err
}

// daysToExpiry returns the longest time for which a rule keeps the noncurrent versions in one of
// s.folders, or 0 if one of them has no rule.
func (s *versionSearch) daysToExpiry(ctx context.Context) (most int, _ error) {
	for _, folder := range s.folders {
		days, err := s.bucket.NoncurrentDays(ctx, folder)
		if days == 0 || err != nil {
			return 0, err
		}
		most = max(most, days)
	}
	return most, nil
}
