package read

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// keyspaceSource is where a keyspace's state comes from. For an earlier moment, the source may be a
// group that the keyspace replaced later.
type keyspaceSource struct {
	// namesakes are the histories of the keyspace's name, oldest first. History is the one of them
	// to which chain belongs.
	namesakes []*contents.History
	History   *contents.History
	chain     contents.Chain
	// fromInventory says that History was read from the inventory, and not from a listing of the
	// bucket. The inventory names only the objects that the newest states need.
	fromInventory bool
}

// sourceOf returns the source with the chain c, which belongs to one of the histories.
func sourceOf(a *contents.Account, histories []*contents.History, c contents.Chain) keyspaceSource {
	return keyspaceSource{histories, historyOf(histories, c), c, a.FromInventory}
}

// planKeyspace chooses the chain that leads to m, given the histories of one name, oldest first.
func planKeyspace(
	ctx context.Context,
	a *contents.Account,
	histories []*contents.History,
	m contents.Moment,
) (keyspaceSource, error) {
	// Refuse pieces that two different clusters wrote.
	histories, err := a.Reader.UnmixedUpTo(ctx, histories, m)
	if err != nil {
		return keyspaceSource{}, err
	}

	c, err := contents.ChooseChain(histories, m)
	if err != nil {
		return keyspaceSource{}, errors.Join(a.Reader.UnreadableSince(c.End.Last), explainTimes(histories, m, err))
	}
	if err := checkLostRevision(a, histories, c, m); err != nil {
		return keyspaceSource{}, err
	}
	// Refuse a time at which the name may already have belonged to a later group.
	return sourceOf(a, histories, c), checkSuccessors(histories, c, m.Time)
}

// checkLostRevision fails if m is a revision, and a later keyspace than c's may have reached it in
// objects that are lost. A revision stands for the last keyspace of the name that reached it, and
// one that is created again goes through the same revisions.
func checkLostRevision(a *contents.Account, histories []*contents.History, c contents.Chain, m contents.Moment) error {
	if !m.Time.IsZero() || m.Revision == 0 {
		return nil
	}
	for _, later := range slices.Backward(histories) {
		if later.ID().Group == c.Base.Group {
			break
		}
		if mayHaveLostRevision(a, later, m.Revision) {
			return fmt.Errorf("%w: revision %d may be in the missing objects of group %d, which got the name later; "+
				"--at gives a moment of group %d", contents.ErrNoMoment, m.Revision, later.ID().Group, c.Base.Group)
		}
	}
	return nil
}

// mayHaveLostRevision reports whether a history that does not reach a revision lost objects on that
// side.
func mayHaveLostRevision(a *contents.Account, history *contents.History, revision int64) bool {
	bases, changes := history.OfKind(records.KindBase), history.OfKind(records.KindChanges)
	switch {
	case a.Vanished[history.ID()]:
		return true
	case len(bases) > 0 && bases[0].Revision <= revision:
		return a.LostEnd(history) != nil
	case len(changes) == 0 || len(history.OfKind(records.KindBegan)) > 0:
		// The marker of an expired first base says at which revision the keyspace began.
		return false
	}
	// Changes are uploaded only after a base, and do not say at which revision they begin.
	return len(bases) == 0 || changes[0].From < bases[0].To
}
