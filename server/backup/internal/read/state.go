package read

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"time"

	"flotilla"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/byteio"
	"flotilla/mvcc"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/records"
)

// maxBatch and maxBatchBytes limit the number and the total size of the commands in one batch.
const maxBatch, maxBatchBytes = 1024, 4 << 20

// State is a keyspace as it was at some moment, in a temporary directory. It must be closed.
type State struct {
	// Group is the group that held the keyspace at that time.
	Group    wire.GroupID
	Revision int64
	// Time is the time of the last command in the state. If no command was replayed, it is the time
	// of the base.
	Time time.Time
	// Latest is set if the backup contains no later state of this group.
	Latest bool
	// Complete is the time up to which the keyspace is known to have had this state. A write after
	// that time may never have been uploaded. Complete is zero unless Latest is set.
	Complete time.Time
	// Successor is a later group that took over the keyspace's name, but cannot be restored because
	// the backup contains no base of it. It is 0 if there is no such group.
	Successor wire.GroupID
	// Avoided holds a sentence for each unusable object that the restore worked around.
	Avoided []string
	// Absence, unless it is nil, says that the keyspace was deleted or replaced while the backup
	// was stopped or at another location. It may have taken later writes. It is nil unless Latest
	// is set.
	Absence *Absence

	dir     string
	store   *mvcc.Store
	Machine *mvcc.Machine
	// batch holds the commands that have been read and wait for flush to apply them. Index and Term
	// belong to the last command read, whether it is applied or still in batch.
	Index      flotilla.Index
	Term       flotilla.Term
	batch      []flotilla.Command
	batchBytes int
	// parentHash is the hash of the last command in the log entry at Index. The next section
	// records the hash of the command that it follows. If the two differ, that section continues a
	// different log.
	parentHash records.ParentHash
	// stopRevision, unless 0, is the revision at which the replay stops. A keyspace that follows a
	// source copies several of the source's revisions with one command, and such a command is cut
	// off after stopRevision. lastCutOff says that the last command was cut off.
	stopRevision int64
	lastCutOff   bool
	// timesFall says that a restore to a time saw the keyspace's times go backwards somewhere.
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

// Pairs yields the keys of the state that are in a range, in order.
func (s *State) Pairs(keys mvccwire.KeyRange) iter.Seq2[mvccwire.KeyValue, error] {
	return s.Machine.Pairs(keys)
}

// TakesNoWrites reports whether the keyspace followed a source in this state, or was fenced by its
// successor.
func (s *State) TakesNoWrites() bool { return s.Machine.Link().Follows() || s.Machine.Fenced() }

// PrecedesRecovery reports whether a recovery is among the next commands after the time that
// selected the state. The keyspace may then have had writes by that time which the recovery lost.
func (s *State) PrecedesRecovery() bool { return s.precedesRecovery }

// Sum returns the SHA-256 of the state.
func (s *State) Sum() (sum [32]byte, err error) {
	h := sha256.New()
	err = s.flush()
	if err == nil {
		_, err = s.WriteTo(h)
	}
	return [32]byte(h.Sum(nil)), err
}

// Close removes the temporary directory.
func (s *State) Close() error {
	if s.store != nil {
		s.store.Abandon()
	}
	return os.RemoveAll(s.dir)
}

// mayReach reports whether applying the batch may reach a revision. An ordinary command creates at
// most one revision, but some commands can jump further. mayReach looks for such a jump only in the
// last command, so it must be called after each command.
func (s *State) mayReach(revision int64) bool {
	n := len(s.batch)
	return s.Revision+int64(n) >= revision || n > 0 && linkwire.MayJumpRevision(s.batch[n-1].Data)
}

// applySection adds the commands of one section that s does not contain yet to the batch, and
// applies the batch whenever it is full. It returns ErrStopReading when wanted returns false.
func (s *State) applySection(
	ctx context.Context,
	e records.Extent,
	content io.Reader,
	wanted func(next records.Change) (bool, error),
) error {
	have := s.Index // The commands of one entry share its index, and are all in one section.
	if e.From > have {
		return fmt.Errorf("%w after index %d", contents.ErrHole, have)
	}

	// Check that the section continues the history of s, by comparing their parent hashes at the
	// index have.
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
			return contents.ErrStopReading
		}
		if err := continuity.check(); err != nil {
			return err
		}
		last = c.Command
		return s.addToBatch(ctx, c)
	})
	if err == contents.ErrStopReading && last.Index != 0 {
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
