package read

import (
	"context"
	"errors"
	"fmt"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// keyspaceRestore is one attempt to restore a keyspace, from one account of the backup. It chooses
// a chain, replays it, and checks that the result is the state that was asked for.
type keyspaceRestore struct {
	account  *contents.Account
	replayer *Replayer
	name     string
	moment   contents.Moment
}

// Restore rebuilds the keyspace with the given name as it was at m. Unless group is 0, it ignores
// the other groups that used the name.
func Restore(
	ctx context.Context,
	replayer *Replayer,
	name string,
	group wire.GroupID,
	m contents.Moment,
) (s *State, err error) {
	if err := catalog.CheckKeyspaceName(name); err != nil {
		return nil, err
	}

	q := contents.Question{Names: []string{name}, Group: group, Moment: m, Need: contents.NewestState, Waits: true}
	err = replayer.reader.Consult(ctx, q, func(a *contents.Account) (err error) {
		attempt := keyspaceRestore{account: a, replayer: replayer, name: name, moment: m}
		s, err = attempt.run(ctx)
		return err
	})
	if resumed, ok := errors.AsType[*resumedError](err); ok && group != 0 {
		return Restore(ctx, replayer, resumed.as, group, m)
	}
	if err == nil && s.inexact != nil {
		return nil, errors.Join(s.inexact, s.Close())
	}
	return s, err
}

// run returns either a state or an error.
func (r *keyspaceRestore) run(ctx context.Context) (*State, error) {
	a, name, m := r.account, r.name, r.moment
	if n := len(a.Histories); m == (contents.Moment{}) && n > 0 && a.Vanished[a.Histories[n-1].ID()] {
		return nil, vanishedError(name, a.Histories[:n-1])
	}
	source, err := planKeyspace(ctx, a, a.Histories, m)
	if err != nil {
		return nil, err
	}
	s, err := r.replayer.replayExactly(ctx, source, m)
	if err != nil {
		return nil, err
	}

	// The remaining checks look for lost changes after the end of the backup. Such changes do not
	// matter if the replay stopped before the end, or if a revision was asked for.
	byRevision := m.Time.IsZero() && m.Revision > 0
	if !s.Latest || byRevision {
		return s, nil
	}
	if err := r.checkNoLostChanges(ctx, s, source.chain); err != nil {
		return nil, errors.Join(err, s.Close())
	}

	// A later state could also be in a later group of this name that has no base.
	if a.Group == 0 {
		s.Successor, err = r.lostSuccessor(source.namesakes)
	}
	if s.Successor != 0 && m.Time.IsZero() {
		err = fmt.Errorf("%w: it has no base snapshot of the keyspace that was last called %s; "+
			"--revision %d gives the one before",
			contents.ErrNoMoment, name, s.Revision)
	}
	if err == nil && a.Group == 0 {
		err = r.checkNoLaterOwner(ctx, source, s.Revision)
	}
	if err == nil {
		err = r.checkNotResumed(source.chain)
	}
	if err == nil {
		s.Absence, err = absenceAtEnd(ctx, a, s.Group)
	}
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// vanishedError says that the bucket lost the last keyspace of a name. earlier are the histories of
// the name's earlier owners.
func vanishedError(name string, earlier []*contents.History) error {
	err := fmt.Errorf("%w: the objects of the keyspace that was last called %s were uploaded, but are missing",
		contents.ErrNoMoment, name)
	if c, noChain := contents.ChooseChain(earlier, contents.Moment{}); noChain == nil {
		return fmt.Errorf("%w; --at %s gives the one before", err, contents.FormatTime(c.End.Last))
	}
	return err
}

// checkNoLostChanges fails if changes that m needs may be missing after s, the state at the end of
// the chain c. They could be in a pack whose index cannot be read, or in objects that the watermark
// or a deletion shows as lost. It also sets s.Complete.
func (r *keyspaceRestore) checkNoLostChanges(ctx context.Context, s *State, c contents.Chain) error {
	a, m := r.account, r.moment
	complete, lostErr := a.CompleteUntil(c)
	if err := a.Reader.UnreadableSince(complete.UnixMilli()); err != nil {
		return fmt.Errorf("%w; it may have later changes, so restore what it has with --revision %d, or move it away",
			err, s.Revision)
	}

	// lostErr says that changes after the time complete are lost. That does not affect a restore to
	// an earlier time.
	s.Complete = complete
	if !m.Time.IsZero() && !m.Time.After(complete) {
		return nil
	}
	if lostErr != nil {
		return lostErr
	}
	return checkReachesDeletion(ctx, a, records.HistoryID{Name: c.Base.Name, Group: c.Base.Group}, s.Machine.Summary())
}
