package read

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"flotilla"
	"flotilla/mvcc"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// Replayer rebuilds the states of keyspaces from their chains, in a scratch space. Every job that
// needs a keyspace's keys uses one.
type Replayer struct {
	Scratch Scratch

	// exactTimes refuses a time that is finer than a millisecond, if the keyspace was written in
	// that millisecond.
	exactTimes bool
	reader     *contents.Reader
}

// NewReplayer returns a Replayer that downloads through reader.
func NewReplayer(reader *contents.Reader, scratchDir string, exactTimes bool) *Replayer {
	return &Replayer{Scratch: Scratch{Dir: scratchDir}, exactTimes: exactTimes, reader: reader}
}

// Twin returns a Replayer with the settings of r that downloads through reader.
func (r *Replayer) Twin(reader *contents.Reader) *Replayer {
	return NewReplayer(reader, r.Scratch.Dir, r.exactTimes)
}

// replayExactly replays the chain of source up to m. If the result is not certainly the state at m,
// it closes that state and fails.
func (r *Replayer) replayExactly(ctx context.Context, source keyspaceSource, m contents.Moment) (*State, error) {
	if _, err := r.checkSpace(ctx, []contents.Chain{source.chain}, m); err != nil {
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
				contents.ErrNoMoment, source.chain.Base.Name, s.stopRevision, s.Revision),
			s.Close(),
		)
	}
	return s, nil
}

// replay loads the base of a chain, and applies its changes up to m. stopped reports that the chain
// continues beyond m. If m is a time, the times of the applied commands are recorded in times, from
// which the caller can detect a wrong clock.
//
// The commands up to minIndex are applied even if their times are after m. minIndex is the index of
// the base that was first chosen for m. If that base is unusable and c begins at an older one, the
// replay must still get at least as far.
func (r *Replayer) replay(
	ctx context.Context,
	c contents.Chain,
	m contents.Moment,
	minIndex wire.Index,
	times *contents.TimeOrder,
) (s *State, stopped bool, err error) {
	s, err = r.loadBase(ctx, c.Base)
	if err != nil {
		return nil, false, err
	}
	if m.Time.IsZero() {
		s.stopRevision = m.Revision
	}

	// Record the times of the pieces up to the base.
	times.ConsumePieces(c.Base.To, contents.CommandsUnread)
	err = r.advance(ctx, s, c.Changes, func(next records.Change) (bool, error) {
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
			times.AddCommand(next)
		}
		if next.Time == m.Time.UnixMilli() && r.mustBeExact(m.Time) {
			return true, s.noteMillisecond()
		}
		return !stopped, nil
	})
	if err != nil {
		return nil, false, errors.Join(err, s.Close())
	}
	// The replay also stopped early if the last command was cut off at the wanted revision.
	return s, stopped || (s.lastCutOff && s.Revision == s.stopRevision), nil
}

// loadBase creates a temporary store, and loads a base into it.
func (r *Replayer) loadBase(ctx context.Context, base contents.Piece) (*State, error) {
	dir, err := os.MkdirTemp(r.Scratch.Dir, "flotilla-restore-")
	if err != nil {
		return nil, fmt.Errorf("%w: %w", contents.ErrScratch, err)
	}

	s := &State{
		Group:    base.Group,
		Revision: base.Revision,
		Time:     time.UnixMilli(base.Last),
		dir:      dir,
		Index:    base.To,
	}
	var machine flotilla.StateMachine
	s.store, err = mvcc.Open(dir, mvcc.Options{NoSync: true, FreeSpace: r.Scratch.free})
	if err == nil {
		machine, err = s.store.Machine(base.Group)
	}
	if err == nil {
		s.Machine = machine.(*mvcc.Machine)
		err = r.reader.ReadPieces(ctx, []contents.Piece{base}, func(_ records.Extent, content io.Reader) error {
			s.parentHash = records.ParentHashIn(content)
			return s.Machine.Restore(base.To, content)
		})
	}
	if err != nil {
		return nil, errors.Join(wrapScratchError(err), s.Close())
	}
	return s, nil
}

// advance applies the commands in pieces that s does not contain yet. It calls wanted before each
// command, and stops when wanted returns false. wanted may flush s.
func (r *Replayer) advance(
	ctx context.Context,
	s *State,
	pieces []contents.Piece,
	wanted func(next records.Change) (bool, error),
) error {
	err := r.reader.ReadPieces(ctx, pieces, func(e records.Extent, content io.Reader) error {
		return s.applySection(ctx, e, content, wanted)
	})
	if err != nil {
		return err
	}
	return s.flush()
}

// rebase replaces the temporary file of s by a new one that is loaded from base. A file keeps
// everything that was ever written to it, so one file for a whole span could outgrow the disk.
func (r *Replayer) rebase(ctx context.Context, s *State, base contents.Piece) error {
	err := s.Close()
	s.store = nil
	if err != nil {
		return err
	}
	fresh, err := r.loadBase(ctx, base)
	if err == nil {
		s.dir = fresh.dir
		s.store = fresh.store
		s.Machine = fresh.Machine
	}
	return err
}
