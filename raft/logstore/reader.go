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

// Reader reads the log of a stopped node and never writes. The node cannot start until Close.
type Reader struct {
	store   Store
	written time.Time
}

// OpenReader replays the log in dir. Damage is no error: it is passed to found, and the groups
// concerned have GroupState.Err set. Errors: ErrInUse, *FormatError, the disk's.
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

func (r *Reader) load(found func(Corrupted)) error {
	s := &r.store
	replayed := newReplay(s.opts.files, found)
	if _, err := replayed.replayDir(s.opts.Dir); err != nil {
		replayed.close()
		return err
	}

	replayed.finish()
	// replayed.next is the sequence number of the next commit, or 0 for an empty log.
	s.commits.Store(max(replayed.next, 1) - 1)
	s.mu.groups, s.mu.segments = replayed.groups, map[uint32]*segment{}
	for _, seg := range replayed.segments {
		s.mu.segments[seg.num] = seg
		// The segments are the log's files, oldest first, and each may have a journal beside it. So
		// written ends up as the time of the newest segment or its journal.
		if info, err := os.Stat(seg.path); err == nil {
			r.written = info.ModTime()
		}
		if info, err := os.Stat(journalPath(seg.path)); err == nil && info.ModTime().After(r.written) {
			r.written = info.ModTime()
		}
	}
	return nil
}

// Written is the modification time of the newest file that holds records; zero if there is none.
func (r *Reader) Written() time.Time { return r.written }

// Commits is as Store.Commits.
func (r *Reader) Commits() uint64 { return r.store.Commits() }

// State is as Store.State.
func (r *Reader) State(id wire.GroupID) (wire.GroupState, bool) { return r.store.State(id) }

// Term is as Store.Term.
func (r *Reader) Term(id wire.GroupID, i wire.Index) (wire.Term, error) {
	return r.store.Term(id, i)
}

// Entries is as Store.Entries.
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
