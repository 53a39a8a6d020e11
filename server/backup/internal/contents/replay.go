package contents

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"slices"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/byteio"
	"flotilla/mvcc"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// A keyspace is restored by loading a base, which is its whole state at one log index, into a
// temporary store, and applying (replaying) the commands that followed. The words of this file:
//   - A piece is a stored base, or a stored run of commands (changes). It consists of sections,
//     which are decoded one by one.
//   - An extent describes a piece or a section. It has the commands after the log index From, up to
//     the index To. Last is the time of its last command, in Unix milliseconds.
//   - A history is all the pieces of one group. A name has several histories if several groups have
//     had that name.
//   - A chain is a base and the changes that follow it without a hole.
//   - A watermark is a separate record of how far a keyspace was once shipped (uploaded). It shows
//     whether the end of a history is lost.
//   - A Moment is the time or the revision to restore. The zero Moment is the latest state.
//
// restore chooses a chain, has it replayed, and checks that the result is the state that was
// asked for.
//
// maxBatch and maxBatchBytes limit the number and the total size of the commands in one batch.
const maxBatch, maxBatchBytes = 1024, 4 << 20

// errHole means that commands are missing between two sections of an object, although the checksums
// of the sections are right.
var errHole = fmt.Errorf("%w: it lacks the commands", ErrDamaged)

// State is a keyspace as it was at some moment, in a temporary directory. It must be closed.
type State struct {
	// Group is the group that held the keyspace at that time.
	Group    wire.GroupID
	Revision int64
	// Time is the time of the last command in the state. If no command was replayed, it is the time
	// of the base.
	Time time.Time
	// Latest is set if the backup has no later state of this group.
	Latest bool
	// Complete is the time up to which the keyspace is known to have had this state. A write after
	// that time may never have been shipped. Complete is zero unless Latest is set.
	Complete time.Time
	// Successor is a later group that has taken over the keyspace's name, but cannot be restored
	// because the backup has no base of it. It is 0 if there is no such group.
	Successor wire.GroupID
	// Avoided has a sentence for each unusable object that the restore has worked around.
	Avoided []string
	// Absence, unless it is nil, says that the keyspace was deleted or replaced while the backup
	// was stopped or at another location. It may have taken later writes. It is nil unless Latest
	// is set.
	Absence *Absence

	dir     string
	store   *mvcc.Store
	Machine *mvcc.Machine
	// batch holds the commands that have been read and wait for flush to apply them. index and term
	// are those of the last command read, whether it is applied or still in batch.
	Index      flotilla.Index
	Term       flotilla.Term
	batch      []flotilla.Command
	batchBytes int
	// parentHash is the hash of the last command in the log entry at index. The next section
	// records the hash of the command that it follows. If the two differ, that section continues a
	// different log.
	parentHash records.ParentHash
	// stopRevision, unless 0, is the revision at which the replay stops. A keyspace that follows a
	// source copies several of the source's revisions with one command, and such a command is cut
	// off after stopRevision. lastCutOff says that the last command was cut off.
	stopRevision int64
	lastCutOff   bool
	// timesFall says that a restore to a time has seen the keyspace's times go backwards somewhere.
	timesFall bool
	// precedesRecovery is the result of PrecedesRecovery.
	precedesRecovery bool
	// beforeMillisecond is the revision before the commands that share the millisecond of a time
	// which must be exact, or 0. inexact, unless it is nil, says that the time selects no one
	// state.
	beforeMillisecond int64
	inexact           *MillisecondError
}

// WriteTo writes the state as a stream of package internal/format/state, which
// Client.RestoreKeyspace takes.
func (s *State) WriteTo(w io.Writer) (int64, error) {
	counted := &byteio.CountingWriter{To: w}
	err := s.Machine.WriteState(counted)
	return counted.N, err
}

// Pairs yields the keys of the state that are in a range, in order. It is exported for flotilla's
// own packages.
func (s *State) Pairs(keys mvccwire.KeyRange) iter.Seq2[mvccwire.KeyValue, error] {
	return s.Machine.Pairs(keys)
}

// TakesNoWrites reports whether the keyspace followed a source in this state, or was fenced by its
// successor. It is exported for flotilla's own packages.
func (s *State) TakesNoWrites() bool { return s.Machine.Link().Follows() || s.Machine.Fenced() }

// PrecedesRecovery reports whether a recovery is among the next commands after the time that has
// selected the state. The keyspace may then have had writes by that time which the recovery has
// lost. It is exported for flotilla's own packages.
func (s *State) PrecedesRecovery() bool { return s.precedesRecovery }

// Close removes the temporary directory.
func (s *State) Close() error {
	if s.store != nil {
		s.store.Abandon()
	}
	return os.RemoveAll(s.dir)
}

// Restore rebuilds the keyspace with the given name as it was at the moment m. It verifies all data
// that it uses. If an object cannot be used, it tries other chains that lead to the same state. It
// fails if m is a time, and a wrong clock makes it uncertain which state that time means. Errors
// are ErrNoMoment, *ObjectError, *MillisecondError, ErrScratch, and those of the bucket.
func (r *Reader) Restore(ctx context.Context, name string, m Moment) (*State, error) {
	return r.RestoreNamesake(ctx, name, 0, m)
}

// RestoreNamesake is like Restore, but takes only the given group among the keyspaces that have had
// the name. With 0 it takes any. A keyspace that was set aside may have gone on beside a later one
// of its name, and then no moment alone selects its last state.
func (r *Reader) RestoreNamesake(ctx context.Context, name string, group wire.GroupID, m Moment) (s *State, err error) {
	if err := catalog.CheckKeyspaceName(name); err != nil {
		return nil, err
	}
	q := Question{Names: []string{name}, group: group, moment: m, Need: NewestState, waits: true}
	err = r.Consult(ctx, q, func(a *Account) (err error) {
		s, err = a.restore(ctx, name, m)
		return err
	})
	if resumed, ok := errors.AsType[*resumedError](err); ok && group != 0 {
		return r.RestoreNamesake(ctx, resumed.as, group, m)
	}
	if err == nil && s.inexact != nil {
		return nil, errors.Join(s.inexact, s.Close())
	}
	return s, err
}

// restore makes one attempt at a restore. It returns either a state or an error.
func (a *Account) restore(ctx context.Context, name string, m Moment) (*State, error) {
	if n := len(a.Histories); m == (Moment{}) && n > 0 && a.vanished[a.Histories[n-1].ID()] {
		return nil, vanishedError(name, a.Histories[:n-1])
	}
	source, err := a.planKeyspace(ctx, a.Histories, m)
	if err != nil {
		return nil, err
	}
	s, err := a.replayExactly(ctx, source, m)
	if err != nil {
		return nil, err
	}

	// The remaining checks look for lost changes after the end of the backup. Such changes do not
	// matter if the replay has stopped before the end, or if a revision was asked for.
	byRevision := m.Time.IsZero() && m.Revision > 0
	if !s.Latest || byRevision {
		return s, nil
	}
	if err := a.checkNoLostChanges(ctx, s, source.chain, m); err != nil {
		return nil, errors.Join(err, s.Close())
	}

	// A later state could also be in a later group of this name that has no base.
	if a.group == 0 {
		s.Successor, err = a.lostSuccessor(source.namesakes)
	}
	if s.Successor != 0 && m.Time.IsZero() {
		err = fmt.Errorf("%w: it has no base snapshot of the keyspace that was last called %s; --revision %d gives the one before",
			ErrNoMoment, name, s.Revision)
	}
	if err == nil && a.group == 0 {
		err = a.checkNoLaterOwner(ctx, source, m, s.Revision)
	}
	if err == nil {
		err = a.checkNotResumed(source.chain, m)
	}
	if err == nil {
		s.Absence, err = a.absenceAtEnd(ctx, s.Group)
	}
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// vanishedError says that the bucket has lost the last keyspace of a name. earlier are the
// histories of those before it.
func vanishedError(name string, earlier []*History) error {
	err := fmt.Errorf("%w: the objects of the keyspace that was last called %s were uploaded, but are missing",
		ErrNoMoment, name)
	if c, noChain := chooseChain(earlier, Moment{}); noChain == nil {
		return fmt.Errorf("%w; --at %s gives the one before", err, FormatTime(c.End.Last))
	}
	return err
}

// planKeyspace chooses the chain that leads to m, given the histories of one name, oldest first.
func (a *Account) planKeyspace(ctx context.Context, histories []*History, m Moment) (keyspaceSource, error) {
	// Refuse pieces that two different clusters have written.
	histories, err := a.unmixedUpTo(ctx, histories, m)
	if err != nil {
		return keyspaceSource{}, err
	}

	c, err := chooseChain(histories, m)
	if err != nil {
		return keyspaceSource{}, errors.Join(a.UnreadableSince(c.End.Last), explainTimes(histories, m, err))
	}
	if err := a.checkLostRevision(histories, c, m); err != nil {
		return keyspaceSource{}, err
	}
	// Refuse a time at which the name may already have belonged to a later group.
	return a.sourceOf(histories, c), checkSuccessors(histories, c, m.Time)
}

// checkLostRevision fails if m is a revision, and a later keyspace than that of c may have had it
// in objects that are lost. A revision stands for the last keyspace of the name that has had it,
// and one that is created again goes through the same revisions.
func (a *Account) checkLostRevision(histories []*History, c chain, m Moment) error {
	if !m.Time.IsZero() || m.Revision == 0 {
		return nil
	}
	for _, later := range slices.Backward(histories) {
		if later.ID().Group == c.base.Group {
			break
		}
		if a.mayHaveLostRevision(later, m.Revision) {
			return fmt.Errorf("%w: revision %d may be in the missing objects of group %d, which got the name later; "+
				"--at gives a moment of group %d", ErrNoMoment, m.Revision, later.ID().Group, c.base.Group)
		}
	}
	return nil
}

// mayHaveLostRevision reports whether a history that does not reach a revision has lost objects on
// that side.
func (a *Account) mayHaveLostRevision(history *History, revision int64) bool {
	bases, changes := history.OfKind(records.KindBase), history.OfKind(records.KindChanges)
	switch {
	case a.vanished[history.ID()]:
		return true
	case len(bases) > 0 && bases[0].Revision <= revision:
		return a.lostEnd(history) != nil
	case len(changes) == 0 || len(history.OfKind(records.KindBegan)) > 0:
		// The marker of an expired first base says at which revision the keyspace began.
		return false
	}
	// Changes are shipped only after a base, and do not say at which revision they begin.
	return len(bases) == 0 || changes[0].From < bases[0].To
}

// replayExactly replays the chain of source up to m. If the result is not certainly the state at m,
// it closes that state and fails.
func (r *Reader) replayExactly(ctx context.Context, source keyspaceSource, m Moment) (*State, error) {
	if _, err := r.checkSpace(ctx, []chain{source.chain}, m); err != nil {
		return nil, err
	}

	// replayWithFallback may return both a state and an error.
	s, err := r.replayWithFallback(ctx, source.History, source.chain, m)
	switch {
	case errors.Is(err, ErrClock):
		// The times of the state's commands are in doubt.
		return nil, errors.Join(err, s.Close())
	case err != nil && s != nil:
		// The state is the furthest that the usable pieces reach.
		return nil, errors.Join(
			fmt.Errorf("%w; restore the last state before it with --revision %d", err, s.Revision),
			s.Close(),
		)
	case err != nil:
		return nil, err
	case source.fromInventory && s.timesFall:
		// The caller tries again with a listing, which shows how far the doubt reaches.
		return nil, errors.Join(ErrClock, s.Close())
	case s.stopRevision > 0 && s.Revision > s.stopRevision:
		// The wanted revision never existed, because one command made the revision jump over it.
		return nil, errors.Join(
			fmt.Errorf("%w: %s has skipped revision %d at a recovery or a promotion, and continued at %d",
				ErrNoMoment, source.chain.base.Name, s.stopRevision, s.Revision),
			s.Close(),
		)
	}
	return s, nil
}

// checkNoLostChanges fails if changes that m needs may be missing after s, the state at the end of
// the chain c. They could be in a pack whose index cannot be read, or in objects that the watermark
// or a deletion shows as lost. It also sets s.Complete.
func (a *Account) checkNoLostChanges(ctx context.Context, s *State, c chain, m Moment) error {
	complete, lostErr := a.completeUntil(c)
	if err := a.UnreadableSince(complete.UnixMilli()); err != nil {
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
	return a.checkReachesDeletion(ctx, records.HistoryID{Name: c.base.Name, Group: c.base.Group}, s.Machine.Summary())
}

// replay loads the base of a chain, and applies its changes up to m. stopped reports that the chain
// goes on beyond m. If m is a time, the times of the applied commands are recorded in times, from
// which the caller can detect a wrong clock.
//
// The commands up to minIndex are applied even if their times are after m. minIndex is the index of
// the base that was first chosen for m. If that base is unusable and c begins at an older one, the
// replay must still get at least as far.
func (r *Reader) replay(
	ctx context.Context,
	c chain,
	m Moment,
	minIndex wire.Index,
	times *TimeOrder,
) (s *State, stopped bool, err error) {
	s, err = r.loadBase(ctx, c.base)
	if err != nil {
		return nil, false, err
	}
	if m.Time.IsZero() {
		s.stopRevision = m.Revision
	}

	// Record the times of the pieces up to the base.
	times.consumePieces(c.base.To, commandsUnread)
	err = r.advance(ctx, s, c.changes, func(next records.Change) (bool, error) {
		stop := !m.Time.IsZero() && next.Time > m.Time.UnixMilli()
		// s.Revision does not include the batch. Apply the batch to learn whether the wanted
		// revision is reached.
		if s.stopRevision > 0 && s.mayReach(s.stopRevision) {
			if err := s.flush(); err != nil {
				return false, err
			}
			stop = s.Revision >= m.Revision
		}
		stopped = stop && next.Index > minIndex
		if !stopped && !m.Time.IsZero() {
			times.addCommand(next)
		}
		if next.Time == m.Time.UnixMilli() && r.mustBeExact(m.Time) {
			return true, s.noteMillisecond()
		}
		return !stopped, nil
	})
	if err != nil {
		return nil, false, errors.Join(err, s.Close())
	}
	// The replay has also stopped early if the last command was cut off at the wanted revision.
	return s, stopped || (s.lastCutOff && s.Revision == s.stopRevision), nil
}

// mayReach reports whether applying the batch may reach a revision. An ordinary command creates at
// most one revision, but some commands can jump further. mayReach looks for such a jump only in the
// last command, so it must be called after each command.
func (s *State) mayReach(revision int64) bool {
	n := len(s.batch)
	return s.Revision+int64(n) >= revision || n > 0 && linkwire.MayJumpRevision(s.batch[n-1].Data)
}

// loadBase creates a temporary store, and loads a base into it.
func (r *Reader) loadBase(ctx context.Context, base Piece) (*State, error) {
	dir, err := os.MkdirTemp(r.TempDir, "flotilla-restore-")
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrScratch, err)
	}

	s := &State{
		Group:    base.Group,
		Revision: base.Revision,
		Time:     time.UnixMilli(base.Last),
		dir:      dir,
		Index:    base.To,
	}
	var machine flotilla.StateMachine
	s.store, err = mvcc.Open(dir, mvcc.Options{NoSync: true, FreeSpace: r.free})
	if err == nil {
		machine, err = s.store.Machine(base.Group)
	}
	if err == nil {
		s.Machine = machine.(*mvcc.Machine)
		err = r.ReadPieces(ctx, []Piece{base}, func(_ records.Extent, content io.Reader) error {
			s.parentHash = records.ParentHashIn(content)
			return s.Machine.Restore(base.To, content)
		})
	}
	if err != nil {
		return nil, errors.Join(wrapScratchError(err), s.Close())
	}
	return s, nil
}

// advance applies the commands in pieces that s does not have yet. It calls wanted before each
// command, and stops when wanted returns false. wanted may flush s.
func (r *Reader) advance(
	ctx context.Context,
	s *State,
	pieces []Piece,
	wanted func(next records.Change) (bool, error),
) error {
	err := r.ReadPieces(ctx, pieces, func(e records.Extent, content io.Reader) error {
		return s.applySection(ctx, e, content, wanted)
	})
	if err != nil {
		return err
	}
	return s.flush()
}

// piecesAfter returns those of a chain's changes that a replay still needs when it is at index.
func piecesAfter(changes []Piece, index wire.Index) []Piece {
	rest := slices.DeleteFunc(slices.Clone(changes), func(p Piece) bool { return p.To <= index })
	if len(rest) > 0 {
		// The first piece may begin with commands that the replay has already applied.
		rest[0].after = index
	}
	return rest
}

// applySection adds the commands of one section that s does not have yet to the batch, and applies
// the batch whenever it is full. It returns errStopReading when wanted returns false.
func (s *State) applySection(
	ctx context.Context,
	e records.Extent,
	content io.Reader,
	wanted func(next records.Change) (bool, error),
) error {
	have := s.Index // The commands of one entry share its index, and are all in one section.
	if e.From > have {
		return fmt.Errorf("%w after index %d", errHole, have)
	}

	// Check that the section continues the history that s has, by comparing their parent hashes at
	// the index have.
	continuity := newContinuityCheck(have, s.parentHash, e, content)
	last := flotilla.Command{}
	err := records.ReadChanges(content, func(c records.Change) error {
		if c.Index <= have {
			continuity.skip(c)
			return nil
		}
		keepGoing, err := wanted(c)
		if err != nil {
			return err
		}
		if !keepGoing {
			return ErrStopReading
		}
		if err := continuity.check(); err != nil {
			return err
		}
		last = c.Command
		return s.addToBatch(ctx, c)
	})
	if err == ErrStopReading && last.Index != 0 {
		s.parentHash = records.ParentHashOf(last) // The replay may be continued from here.
	}
	if err != nil || e.To <= have {
		return err
	}

	// The section may end with log entries that have no command. In that case parentHash is zero.
	s.Index, s.parentHash = e.To, (records.ParentHash{})
	if last.Index == e.To {
		s.parentHash = records.ParentHashOf(last)
	}
	return continuity.check()
}

// addToBatch adds a command to the batch, and applies the batch if it is then full.
func (s *State) addToBatch(ctx context.Context, c records.Change) error {
	s.batch = append(s.batch, c.Command)
	s.batchBytes += len(c.Data)
	s.Index, s.Term, s.Time = c.Index, c.Term, time.UnixMilli(c.Time)
	if len(s.batch) < maxBatch && s.batchBytes < maxBatchBytes {
		return nil
	}
	return errors.Join(ctx.Err(), s.flush())
}

// flush applies the batch.
func (s *State) flush() error {
	if last := len(s.batch) - 1; last >= 0 && s.stopRevision > 0 {
		s.batch[last].Data, s.lastCutOff = linkwire.TruncateAfter(s.batch[last].Data, s.stopRevision)
	}
	_, err := s.Machine.Apply(s.batch)
	s.batch, s.batchBytes = nil, 0
	_, s.Revision = s.Machine.Latest()
	return wrapScratchError(err)
}

// Sum returns the SHA-256 of the state.
func (s *State) Sum() (sum [32]byte, err error) {
	h := sha256.New()
	err = s.flush()
	if err == nil {
		_, err = s.WriteTo(h)
	}
	return [32]byte(h.Sum(nil)), err
}
