package logstore

import (
	"errors"

	"flotilla/raft/wire"
)

// reclaimShare sets the least space that is worth reclaiming: the entries that are no longer needed
// must take at least 1/reclaimShare of the size of a full file (RotateBytes). Reclaiming may have
// to start a new file, and less space is not worth that.
const reclaimShare = 32

// These say how much of the log must be dead before reclaiming begins, as the number of live bytes
// for each dead one.
const (
	thirdIsDead = 2
	halfIsDead  = 1
)

// Reclaim takes one step to free the space of dead entries, those that were compacted or dropped.
// It is for a caller whose disk is short of space, and reports whether another step should follow.
//
// Space is freed only by removing the log's oldest file. First that file must be drained: the
// entries in it that are still needed, the live ones, are copied to the active (newest) file, a few
// with each commit. Normally that happens only as commits fill new files, so an idle log would keep
// its dead entries. Reclaim makes empty commits to drive the copying.
//
// Reclaiming begins when at least a third of the log is dead, and the disk has space to copy the
// live entries of the oldest file. Reclaim may be called at any time. A step delays a Commit no
// longer than another Commit would.
func (s *Store) Reclaim() (more bool) { return s.reclaim(thirdIsDead) }

// Shrink is like Reclaim, for a disk that is not short of space. It begins only when at least half
// of the log is dead, so it copies no more than it frees. It is for a log that is written so slowly
// that it would not rotate for hours.
func (s *Store) Shrink() (more bool) { return s.reclaim(halfIsDead) }

// reclaim takes one step of Reclaim or Shrink: a commit without updates, which copies live entries
// out of the oldest file (see drain.go). It begins only if the log has at least one dead byte for
// every livePerDead live ones.
func (s *Store) reclaim(livePerDead int64) (more bool) {
	s.writing.Lock()
	defer s.writing.Unlock()
	w := &s.writer
	// Do nothing if the log has failed permanently (Fenced), is closed or has no files. Also do
	// nothing while hard links preserve the files as evidence of damage, because removing a file
	// would then free no space.
	if s.Fenced() != nil || s.isClosed() || len(w.oldestFirst) == 0 || w.hasDamagedLinks {
		return false
	}
	// w.reclaiming says that an earlier step has decided to remove the oldest file, and w.drain is
	// the draining in progress, if any. Unless both are set, decide whether to begin.
	underWay := w.reclaiming && w.drain != nil
	if !underWay && !s.beginReclaiming(livePerDead) {
		return false
	}

	// Check that there is space for the entries that one commit copies, at most moveBytesPerCommit.
	// They are written twice (copiesPerBlob), to the journal and to bbolt. ReserveBytes is free
	// space that ordinary entries may not use. This work frees space, so it may use half of that
	// reserve.
	_, err := s.checkSpace(s.opts.ReserveBytes/2 + copiesPerBlob*moveBytesPerCommit)
	if err == nil {
		// If the last flush from the journal to bbolt has failed, no entries may be written.
		err = s.checkFlush(moveBytesPerCommit)
	}

	oldest, active := w.oldestFirst[0], w.active
	if err == nil {
		err = s.commit(nil)
	}
	if err == nil {
		copied := len(w.recs) > 0 // w.recs has the commit's records
		removedOldest := w.oldestFirst[0] != oldest
		rotated := w.active != active
		more = copied || removedOldest || rotated
	}
	// Once the oldest file is gone, the next step decides anew whether the following file is worth
	// draining.
	w.reclaiming = more && w.oldestFirst[0] == oldest
	return more
}

// beginReclaiming sets out to remove the oldest file, if that is worthwhile and possible. It
// reports whether it has done so.
func (s *Store) beginReclaiming(livePerDead int64) bool {
	w := &s.writer
	w.reclaiming = s.worthReclaiming(livePerDead)
	if !w.reclaiming {
		return false
	}
	s.chooseDrain()
	if w.drain != nil {
		return true
	}

	// The oldest file is the active one, which cannot be drained. Have the housekeeper, which does
	// the file work in the background, prepare the next file, and wait for that. The next commit
	// then makes it the active one, which is called a rotation.
	s.housekeeper.prepare(s, smallJournal)
	s.housekeeper.rotateEarly = true
	if s.housekeeper.awaitPrepared(s) != nil {
		w.reclaiming = false
	}
	return w.reclaiming
}

// worthReclaiming reports whether enough of the log is dead, and the disk has space to copy the
// live entries of the oldest file. Even a file with only live entries may be worth copying: files
// are removed oldest first, so it may keep later files with dead entries from being removed.
func (s *Store) worthReclaiming(livePerDead int64) bool {
	use := s.measureUsage()
	dead := use.total - use.live
	if dead < max(s.opts.RotateBytes/reclaimShare, use.live/livePerDead) {
		return false
	}
	// The copies and the journal of a new file must fit, and leave half of the reserve.
	_, err := s.checkSpace(s.opts.ReserveBytes/2 + s.opts.journalBytes() + use.liveInOldest)
	return !errors.Is(err, wire.ErrNoSpace)
}
