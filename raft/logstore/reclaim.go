package logstore

import (
	"errors"

	"flotilla/raft/wire"
)

// reclaimShare: Reclaim begins only if at least RotateBytes/reclaimShare bytes of the log are dead.
// Less is not worth a new file with its journal.
const reclaimShare = 32

// Reclaim takes one step to free the space of compacted and dropped entries, for a caller whose
// disk is short of it. It reports whether another step should follow. Otherwise files go only as
// later commits fill new ones.
//
// It begins when enough of the log is dead and the disk has space to copy the live entries of the
// oldest file. It may be called at any time, and a step holds up a Commit no longer than another
// one would.
func (s *Store) Reclaim() (more bool) { return s.reclaim(2) }

// Shrink is Reclaim for a disk that has space. It begins only when most of the log is dead, so it
// copies less than it frees. It is for a log that is written so slowly that its next file is
// hours away.
func (s *Store) Shrink() (more bool) { return s.reclaim(1) }

// reclaim is Reclaim for a log with a dead byte for every livePerDead live ones.
func (s *Store) reclaim(livePerDead int64) (more bool) {
	s.writing.Lock()
	defer s.writing.Unlock()
	w := &s.writer
	// links that were set aside would keep the space in use
	if s.Fenced() != nil || s.isClosed() || len(w.oldestFirst) == 0 || w.hasDamagedLinks {
		return false
	}
	if !w.reclaiming || w.drain == nil {
		w.reclaiming = s.worthReclaiming(livePerDead)
		if !w.reclaiming {
			return false
		}
		s.chooseDrain()
		if w.drain == nil { // the oldest file is the active one
			s.housekeeper.prepare(s)
			s.housekeeper.rotateEarly = true
			if s.housekeeper.collect(s) != nil {
				w.reclaiming = false
				return false
			}
		}
	}

	_, err := s.checkSpace(s.opts.ReserveBytes/2 + copiesPerBlob*moveBytesPerCommit)
	if err == nil {
		err = s.checkFlush(moveBytesPerCommit)
	}

	oldest, active := w.oldestFirst[0], w.segment
	if err == nil {
		err = s.commit(nil)
	}
	more = err == nil && (len(w.recs) > 0 || w.oldestFirst[0] != oldest || w.segment != active)
	w.reclaiming = more && w.oldestFirst[0] == oldest // the next file is evaluated separately
	return more
}

// worthReclaiming reports whether the oldest file can be removed and whether that gains space. Even
// a file with only live entries may be worth copying, because files are removed oldest first and it
// may keep dead ones behind it.
func (s *Store) worthReclaiming(livePerDead int64) bool {
	live, inOldest, total, _ := s.measureUsage()
	if total-live < max(s.opts.RotateBytes/reclaimShare, live/livePerDead) {
		return false
	}
	_, err := s.checkSpace(s.opts.ReserveBytes/2 + s.opts.journalBytes() + inOldest)
	return !errors.Is(err, wire.ErrNoSpace)
}
