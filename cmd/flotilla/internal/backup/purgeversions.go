package backup

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"flotilla/raft/wire"
	"flotilla/server/backup"
	"flotilla/server/backup/bucket"
)

// oldVersions is the place that a versioned bucket adds.
const oldVersions = "the bucket's noncurrent versions"

// findVersions adds the noncurrent versions that have data of a purged tenant. An outage of the
// bucket fails the search, since nobody needs to vouch for what a repeat can check.
func (s *search) findVersions() error {
	ctx := s.c.BaseCtx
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

	query, err := s.versionQuery()
	if err != nil {
		return err
	}
	found, err := s.reader.OldVersions(ctx, query)
	where := "the bucket keeps noncurrent versions below " + strings.Join(found.Folders, " and ")
	end := describeExpiry(found, time.Now())
	// What this command has just deleted is among the versions, whether or not they can be read.
	hasDeleted := len(s.plan.groups) > 0
	switch {
	case bucket.IsOutage(err) || bucket.IsOutage(found.Unread):
		return cmp.Or(err, found.Unread)
	case err != nil:
		advice := fmt.Sprintf("%s, and flotilla cannot check them for data of %s, "+
			"which needs s3:ListBucketVersions (%v): %s", where, s.name, err, end)
		s.found.all = append(s.found.all, remnant{places: []string{oldVersions}, advice: advice, isSeen: hasDeleted})
	case found.Unread != nil:
		advice := fmt.Sprintf("%s that are old enough to have data of %s, "+
			"and cannot be read, which needs s3:GetObjectVersion (%v): %s", where, s.name, found.Unread, end)
		// Without the time of the deletion, a repeat could not tell when the right ones are gone.
		isSeen := !query.GoneBy.IsZero() || hasDeleted
		s.found.all = append(s.found.all, remnant{places: []string{oldVersions}, advice: advice, isSeen: isSeen})
	case len(found.Folders) > 0:
		s.found.addSeen(fmt.Sprintf("%s with data of %s: %s", where, s.name, end), oldVersions)
	}
	return ctx.Err()
}

// versionQuery selects the purged groups, and their copies that have left the backup too.
func (s *search) versionQuery() (backup.VersionQuery, error) {
	if err := s.addPurgedEarlier(); err != nil {
		return backup.VersionQuery{}, err
	}
	past, err := s.past()
	// isSelected is false for a known group that is not wanted, and lacks an unknown group.
	isSelected, goneBy := map[wire.GroupID]bool{}, map[wire.GroupID]time.Time{}
	for _, o := range s.present.Keyspaces {
		isSelected[o.Group] = false
	}
	query := backup.VersionQuery{Names: []string{s.name}}
	for _, k := range past {
		isSelected[k.Group] = (s.isCopy(k) && s.isGone(k)) || s.isPurgedGroup(k.Group)
		if isSelected[k.Group] && !slices.Contains(query.Names, k.OwnName) {
			query.Names = append(query.Names, k.OwnName)
		}
		// A group's last row comes first. The newest catalog may still have it.
		if _, isSet := goneBy[k.Group]; !isSet {
			goneBy[k.Group] = cmp.Or(k.GoneBy, time.Now())
		}
	}
	for _, k := range s.plan.purged {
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
		// A group of this name that no catalog has any more may have been this tenant's.
		selected, isKnown := isSelected[id]
		return selected || (!isKnown && name == s.name && s.group == 0)
	}
	return query, err
}

// describeExpiry says what ends the versions v.
func describeExpiry(v backup.OldVersions, now time.Time) string {
	const byHand = "delete the noncurrent versions there"
	const day = 24 * time.Hour
	// S3 counts from the next midnight in UTC.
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
