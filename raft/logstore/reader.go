package logstore

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"flotilla/raft/wire"
)

// Reader reads the log of a stopped node, and never writes to it. It locks the directory, so the
// node cannot start until the Reader is closed. Inside it is a Store that is filled only as far as
// reading needs.
type Reader struct {
	store   Store
	written time.Time
	isWhole bool // see replay.isWhole
}

// OpenReader reads the log in dir, and rebuilds the state of its groups in memory. A damaged log
// does not make it fail. Each damaged place is passed to found, and the affected groups have
// GroupState.Err set. OpenReader returns ErrInUse, a *FormatError, or an error of the file system.
func OpenReader(dir string, found func(Corrupted)) (*Reader, error) {
	r := &Reader{}
	r.store.opts = Options{Dir: dir}.withDefaults()
	// Take a shared lock if there is a lock file. A reader must not create one.
	if _, err := os.Stat(filepath.Join(dir, lockName)); err == nil {
		r.store.lock, err = lockDir(dir, syscall.LOCK_SH, os.O_RDONLY, lockPoll)
		if err != nil {
			return nil, err
		}
	}
	if err := r.load(found); err != nil {
		return nil, errors.Join(fmt.Errorf("read log %s: %w", dir, err), r.Close())
	}
	return r, nil
}

// load replays the log's files, and fills r.store with the result.
func (r *Reader) load(found func(Corrupted)) error {
	s := &r.store
	replayed := newReplay(s.opts.files, found)
	if _, err := replayed.replayDir(s.opts.Dir); err != nil {
		replayed.close()
		return err
	}

	replayed.quarantineUntrusted()
	r.isWhole = replayed.isWhole()
	// Commits are numbered from 1. replayed.next is the number of the next one, or 0 for an empty
	// log. So the number of commits is one less, but not below 0.
	s.commits.Store(max(replayed.next, 1) - 1)
	s.mu.groups, s.mu.segments = replayed.groups, map[uint32]*segment{}
	for _, seg := range replayed.segments {
		s.mu.segments[seg.num] = seg
		// The segments are the log's files, oldest first, and each may have a journal file beside
		// it. Every iteration overwrites r.written, so it ends up as the modification time of the
		// newest segment, or of that segment's journal if that is later.
		if info, err := os.Stat(seg.path); err == nil {
			r.written = info.ModTime()
		}
		if info, err := os.Stat(journalPath(seg.path)); err == nil && info.ModTime().After(r.written) {
			r.written = info.ModTime()
		}
	}
	return nil
}

// Written returns the modification time of the newest file that holds records, or the zero time if
// there is none.
func (r *Reader) Written() time.Time { return r.written }

// Commits returns the number of commits in the log, like Store.Commits.
func (r *Reader) Commits() uint64 { return r.store.Commits() }

// Groups returns the stored state of every group, like Store.Groups.
func (r *Reader) Groups() []wire.GroupState { return r.store.Groups() }

// State returns the stored state of a group and whether the log has the group, like Store.State.
func (r *Reader) State(id wire.GroupID) (wire.GroupState, bool) { return r.store.State(id) }

// Term returns the term of entry i of a group, like Store.Term.
func (r *Reader) Term(id wire.GroupID, i wire.Index) (wire.Term, error) {
	return r.store.Term(id, i)
}

// Entries reads a group's entries from lo up to but not including hi, like Store.Entries.
func (r *Reader) Entries(id wire.GroupID, dst []wire.Entry, lo, hi wire.Index, maxBytes int) ([]wire.Entry, error) {
	return r.store.Entries(id, dst, lo, hi, maxBytes)
}

// Close releases the files and the lock. Call it once, after the last read.
func (r *Reader) Close() error {
	err := r.store.closeSources()
	if r.store.lock != nil {
		err = errors.Join(err, r.store.lock.Close())
	}
	return err
}
