package ship

import (
	"context"
	"maps"
	"slices"

	"flotilla"
	"flotilla/catalog"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/records"
)

// AuditRun is the state of one audit.
type AuditRun struct {
	// began is when the audit began, in Unix milliseconds, and View is the catalog at that time.
	began int64
	View  *catalog.View
	// latest is the index of each keyspace's last command, where that is known.
	latest map[flotilla.GroupID]flotilla.Index
	// shipped and results hold the position and the result of each audited group.
	shipped map[flotilla.GroupID]progress.Position
	results map[flotilla.GroupID]auditResult
	// Ends holds the end of each history in the listing.
	Ends map[records.HistoryID]contents.ListedEnd
	// Stored contains the groups that appear in the listing, or that the bucket lost.
	Stored map[flotilla.GroupID]bool
	// mixtures examines the names of keyspaces that exist in the cluster, and formerMixtures the
	// other names.
	mixtures, formerMixtures contents.MixtureSearch
	// inventory is the new inventory, made from the listing.
	inventory *contents.Inventory
	// marks are the watermarks, which the audit advances. It read them from the objects
	// oldMarkKeys.
	marks       contents.Watermarks
	oldMarkKeys []string
}

// RememberLost copies the entries that lie beyond the end of the audit's listing from the old
// inventory, recorded, to the new one, next. The new inventory would otherwise erase the only proof
// of their loss. The entries stay until a later upload replaces the objects, or they expire.
func (run *AuditRun) RememberLost(ctx context.Context, r *contents.Reader, next, recorded *contents.Inventory) error {
	expiry := r.NewExpiryCheck(run.View)
	for id := range recorded.Entries {
		end, isListed := run.Ends[id]
		history := &contents.History{Pieces: recorded.Pieces(r.TimelineID, id)}
		if end.IsZero() {
			if expired, err := expiry.HasExpired(ctx, history); err != nil {
				return err
			} else if expired {
				continue
			}
		}
		// The retention writes end markers only for the groups that it finds, and without one the
		// proof would never expire.
		if !isListed && contents.IsDeleted(run.View, id.Group) && len(history.OfKind(records.KindEnded)) == 0 {
			ended := records.Extent{
				Kind:  records.KindEnded,
				Group: id.Group,
				Name:  id.Name,
				First: run.began,
				Last:  run.began,
			}
			history.Pieces = append(history.Pieces, contents.Piece{Extent: ended})
		}

		lost := slices.DeleteFunc(history.Pieces, func(p contents.Piece) bool {
			// A catalog may be saved again under a lower index (see catalogIndex).
			isSavedAgain := p.Kind == records.KindSnapshot && p.Last <= end.Last
			return !end.IsZero() && (p.To <= end.To || isSavedAgain)
		})
		next.Add(lost...)
		run.Stored[id.Group] = run.Stored[id.Group] || len(lost) > 0
	}
	return nil
}

// dropPurged removes from next the deleted keyspaces that were purged after the audit listed them,
// since the next audit would report them as lost. The purge already removed them from recorded.
func (run *AuditRun) dropPurged(
	ctx context.Context,
	r *contents.Reader,
	view *catalog.View,
	next, recorded *contents.Inventory,
) error {
	for id := range next.Entries {
		if id.Name == "" || recorded.Entries[id] != nil || !contents.IsDeleted(view, id.Group) {
			continue
		}
		left, err := r.ListPieces(ctx, []string{id.Folder(r.TimelineID)})
		if err != nil {
			return err
		}
		if len(left) == 0 {
			delete(next.Entries, id)
			delete(run.Stored, id.Group)
		}
	}
	return nil
}

// searchMixtures passes the history of a keyspace to the search that examines its name.
func (run *AuditRun) searchMixtures(ctx context.Context, history *contents.History) {
	name := history.Pieces[0].Name
	if _, exists := run.View.Keyspace(name); exists {
		run.mixtures.Add(ctx, history)
	} else if name != "" {
		run.formerMixtures.Add(ctx, history)
	}
}

// advanceWatermarks adds the audit's findings to the watermarks. It returns the results to send to
// the nodes, and the sorted names of the incomplete groups. Seen does not advance for a keyspace
// whose name is in mixed, because a restore refuses it although nothing is missing.
func (run *AuditRun) advanceWatermarks(mixed []string) (results []auditResult, incomplete []string) {
	for g, result := range run.results {
		mark := records.Watermark{Group: g, To: run.shipped[g].Index}
		// If the group's last command is shipped, the backup was up to date when the audit began.
		// That proves nothing about a name that the group no longer owns.
		if index, known := run.latest[g]; known && index <= mark.To && !run.View.StageOf(g).HasLostName() {
			mark.Until = run.began
		}
		name := run.shipped[g].Name
		if !result.isComplete() {
			incomplete = append(incomplete, contents.SubjectOf(records.Extent{Group: g, Name: name}))
		} else if !slices.Contains(mixed, name) {
			mark.Seen = run.began
		}
		run.marks.Add(mark)
		result.Seen = run.marks[g].Seen
		results = append(results, result)
	}
	slices.Sort(incomplete)
	return results, incomplete
}

// updateMarksOfDeleted updates the watermarks of the deleted groups, which an audit does not judge.
func (run *AuditRun) updateMarksOfDeleted() {
	// A deleted keyspace's last changes may be in a pack, whose loss only a watermark would reveal.
	for id, end := range run.Ends {
		if id.Name != "" && end.To > 0 && contents.IsDeleted(run.View, id.Group) {
			run.marks.Add(records.Watermark{Group: id.Group, To: end.To})
		}
	}
	// A group that was purged or expired needs no watermark.
	maps.DeleteFunc(run.marks, func(g flotilla.GroupID, _ records.Watermark) bool {
		return !run.Stored[g] && contents.IsDeleted(run.View, g)
	})
}
