package purge

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"flotilla/raft/wire"
	"flotilla/server/backup"
	"flotilla/server/backup/bucket"
)

// oldVersions names the remnant that a bucket with versioning keeps.
const oldVersions = "the bucket's noncurrent versions"

// findVersions adds the noncurrent versions that hold data of a purged tenant. If the bucket is
// down, the search fails: the operator should repeat it, and not vouch for the bucket.
func (s *search) findVersions(ctx context.Context) error {
	keeps, err := s.reader.KeepsVersions(ctx)
	if bucket.IsOutage(err) {
		return err
	} else if err != nil {
		s.found.addUnchecked(fmt.Sprintf(
			"the bucket does not tell whether it keeps noncurrent versions (%v): allow s3:GetBucketVersioning", err),
			oldVersions)
	}
	if err != nil || !keeps {
		return ctx.Err()
	}

	query, err := s.versionQuery(ctx)
	if err != nil {
		return err
	}
	found, err := s.reader.OldVersions(ctx, query)
	where := "the bucket keeps noncurrent versions below " + strings.Join(found.Folders, " and ")
	end := describeExpiry(found, time.Now())
	// Objects that this purge has just deleted are now noncurrent versions, even if they cannot be
	// listed or read.
	hasDeleted := len(s.Groups) > 0
	switch {
	case bucket.IsOutage(err) || bucket.IsOutage(found.Unread):
		return cmp.Or(err, found.Unread)
	case err != nil:
		advice := fmt.Sprintf("%s, and flotilla cannot check them for data of %s, "+
			"which needs s3:ListBucketVersions (%v): %s", where, s.request.Name, err, end)
		s.found.all = append(s.found.all, remnant{places: []string{oldVersions}, advice: advice, isSeen: hasDeleted})
	case found.Unread != nil:
		advice := fmt.Sprintf("%s that are old enough to have data of %s, "+
			"and cannot be read, which needs s3:GetObjectVersion (%v): %s", where, s.request.Name, found.Unread, end)
		// If the time of the deletion is unknown, a repeat could never show that the tenant's
		// versions are gone. The operator must then be able to vouch for them.
		isSeen := !query.GoneBy.IsZero() || hasDeleted
		s.found.all = append(s.found.all, remnant{places: []string{oldVersions}, advice: advice, isSeen: isSeen})
	case len(found.Folders) > 0:
		s.found.addSeen(fmt.Sprintf("%s with data of %s: %s", where, s.request.Name, end), oldVersions)
	}
	return ctx.Err()
}

// versionQuery selects the purged groups, and their copies that have left the backup too.
func (s *search) versionQuery(ctx context.Context) (backup.VersionQuery, error) {
	if err := s.addPurgedEarlier(ctx); err != nil {
		return backup.VersionQuery{}, err
	}
	past, err := s.pastKeyspaces(ctx)
	// isSelected has an entry for every group that the cluster or some catalog knows.
	isSelected, goneBy := map[wire.GroupID]bool{}, map[wire.GroupID]time.Time{}
	for _, o := range s.present.Keyspaces {
		isSelected[o.Group] = false
	}
	query := backup.VersionQuery{Names: []string{s.request.Name}}
	for _, k := range past {
		isSelected[k.Group] = (s.isCopy(k) && s.isGone(k)) || s.isPurgedGroup(k.Group)
		if isSelected[k.Group] && !slices.Contains(query.Names, k.OwnName) {
			query.Names = append(query.Names, k.OwnName)
		}
		// A group's newest row comes first. GoneBy is zero if the newest catalog still lists it.
		if _, isSet := goneBy[k.Group]; !isSet {
			goneBy[k.Group] = cmp.Or(k.GoneBy, time.Now())
		}
	}
	for _, k := range s.purged {
		isSelected[k.Group] = true
	}

	for id, selected := range isSelected {
		if selected && goneBy[id].IsZero() {
			query.GoneBy = time.Time{}
			break
		} else if selected && goneBy[id].After(query.GoneBy) {
			query.GoneBy = goneBy[id]
		}
	}
	query.Selects = func(name string, id wire.GroupID) bool {
		// A group of this name that is in no catalog any more may have belonged to this tenant.
		selected, isKnown := isSelected[id]
		return selected || (!isKnown && name == s.request.Name && s.request.Group == 0)
	}
	return query, err
}

// describeExpiry says when the versions v expire, or how to remove them.
func describeExpiry(v backup.OldVersions, now time.Time) string {
	const byHand = "delete the noncurrent versions there"
	const day = 24 * time.Hour
	// S3 counts the days from the next midnight in UTC.
	due := v.Since.UTC().Truncate(day).AddDate(0, 0, v.Days+1)
	switch {
	case v.RulesError != nil:
		return fmt.Sprintf("its lifecycle rules cannot be read (%v), so wait for one that expires them, or %s",
			v.RulesError, byHand)
	case v.Days == 0:
		return "it has no lifecycle rule that expires them, so add one, or " + byHand
	case v.Since.IsZero():
		return fmt.Sprintf("its lifecycle rule expires them after %d days, so wait for that, or %s", v.Days, byHand)
	case due.Before(now):
		return fmt.Sprintf("its lifecycle rule was due to expire them on %s, so wait until the server has done so, or %s",
			due.Format(time.DateOnly), byHand)
	}
	return fmt.Sprintf("its lifecycle rule expires them after %d days, on %s, so wait for that, or %s",
		v.Days, due.Format(time.DateOnly), byHand)
}
