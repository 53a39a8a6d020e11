package logstore

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"flotilla/internal/sys/fileutil"
	"flotilla/raft/logstore/boltfile"
	"flotilla/raft/logstore/journal"
	"flotilla/raft/wire"
)

// Options configures a Store. Only Dir is required.
type Options struct {
	// Dir is the directory of the log's files, and must hold nothing else. If it does not exist, it
	// is created with mode 0700.
	Dir string
	// RotateBytes is the size at which the log stops writing to a file and begins a new one.
	// Default 256 MiB.
	RotateBytes int64
	// LockTimeout is how long Open waits for another process to release Dir. Default 2 s.
	LockTimeout time.Duration
	// CacheBytes has no effect, because the store has no cache. It holds in memory only the writes
	// that are in the journal and not yet in the bbolt file.
	CacheBytes int
	// ReserveBytes is the free disk space below which entries are refused with wire.ErrNoSpace.
	// Some writes may use a part of this reserve, and are refused only below a fraction of it:
	//   - a half, for empty entries and the entries of a group that is being closed;
	//   - three eighths, for the entries of group 0;
	//   - a quarter, for updates without entries.
	//
	// Default 64 MiB; a negative value disables the check.
	ReserveBytes int64
	// FreeBytes returns the free space of Dir. Default: what the operating system says.
	FreeBytes func(dir string) (int64, error)
	// Events receives events for the operator. It must not block.
	Events func(Event)

	// files is replaced in tests.
	files fileSystem
}

// Validate returns all problems of o, joined into one error.
func (o *Options) Validate() error {
	var errs []error
	if o.Dir == "" {
		errs = append(errs, errors.New("logstore: no directory"))
	}
	if o.RotateBytes != 0 && (o.RotateBytes < minRotateBytes || o.RotateBytes > maxRotateBytes) {
		errs = append(errs, fmt.Errorf("logstore: RotateBytes %d outside [%d, %d]",
			o.RotateBytes, minRotateBytes, int64(maxRotateBytes)))
	}
	if o.LockTimeout < 0 || o.CacheBytes < 0 {
		errs = append(errs, errors.New("logstore: negative LockTimeout or CacheBytes"))
	}
	return errors.Join(errs...)
}

func (o Options) withDefaults() Options {
	o.RotateBytes = cmp.Or(o.RotateBytes, defaultRotateBytes)
	o.LockTimeout = cmp.Or(o.LockTimeout, defaultLockTimeout)
	o.ReserveBytes = cmp.Or(o.ReserveBytes, defaultReserveBytes)
	if o.FreeBytes == nil {
		o.FreeBytes = fileutil.CachedFreeSpace(fileutil.FreeSpace, o.ReserveBytes)
	}
	if o.Events == nil {
		o.Events = func(Event) {}
	}
	if o.files == nil {
		o.files = osFiles{}
	}
	return o
}

// journalBytes returns the size to which a journal grows: an eighth of RotateBytes, within
// fixed bounds.
func (o *Options) journalBytes() int64 {
	return max(minJournalBytes, min(o.RotateBytes/8, maxJournalBytes))
}

// directBytes returns the size from which a blob goes straight to bbolt.
func (o *Options) directBytes() int { return max(minDirectBytes, int(o.journalBytes()/directFraction)) }

// Store is the log of all groups of a node. Only one goroutine may call Commit. All other methods
// are safe for concurrent use.
//
// The log is a series of segments. Each is a bbolt file, with a journal file that takes the writes
// first. The number of syncs in a commit must not grow with the number of groups, and readers must
// not wait for those syncs. So Commit appends the updates of all groups as one blob to the active
// (newest) segment, normally to its journal. Blobs are numbered by a sequence. Commit then updates
// an index in memory that says where each entry is. Readers look an entry up under the index's
// lock, and read the file without it. A segment's open file is called its source.
//
// Invariants:
//
//   - The index changes only after the disk has, so readers see only durable data.
//   - The index of a group is changed only with both writing and mu held, so the holder of either
//     may read it.
//   - Segments are removed oldest first, and only when the index points to nothing in them.
//   - After a write with an unknown outcome, the store has halted: it takes no more commits, and
//     reads continue.
type Store struct {
	opts Options
	lock *os.File // keeps other processes out of the directory

	// writing is held by Commit, Reclaim and Close. It guards writer, and housekeeper, which
	// prepares new files and removes old ones. committing detects concurrent Commits, which are a
	// bug of the caller.
	writing     sync.Mutex
	committing  atomic.Bool
	writer      writer
	housekeeper housekeeper

	// mu guards the index. It is never held during I/O.
	mu struct {
		sync.RWMutex
		groups   map[wire.GroupID]*group
		segments map[uint32]*segment
		closed   bool
	}

	// Anyone may read these without a lock.
	halted  atomic.Pointer[error] // set once; every later Commit returns it
	commits atomic.Uint64         // the sequence of the last durable blob
	stats   counters
	// lastScrubHitEIO says that the last scrub, which rereads the files to find damage, has ended
	// with EIO.
	lastScrubHitEIO atomic.Bool
}

// writer is the state of the write path. Store.writing guards it.
type writer struct {
	active         *segment // takes the commits; nil before the first commit
	nextSeq        uint64   // the sequence of the next blob
	lastSegmentNum uint32   // highest segment number given out
	// counts says how many spans, which are runs of live entries, lie in each segment. oldestFirst
	// has the segments from oldest to active.
	counts      spanCounts
	oldestFirst []*segment
	// drain is set while the live entries of the oldest segment are being copied to the active one,
	// so that the oldest can be removed.
	drain *drainState
	// chooseDrainAt is the value of stats.blobBytes at which a drain that waits is considered
	// again, or 0 if none waits.
	chooseDrainAt   uint64
	hasDamagedLinks bool // hard links may still preserve damaged files
	// unreadable lists the bbolt files that are no segments. They are removed with those links.
	unreadable []string
	// awaitingLinks lists the bbolt files that may still lack such a link, the oldest first.
	awaitingLinks []string
	lowSpace      bool // entries are being refused for lack of space
	// reclaiming says that Reclaim wants the oldest file removed, however many of its entries
	// are live.
	reclaiming bool

	// buf, recs and shapes are scratch space that each commit reuses.
	buf    []byte
	recs   []record
	shapes map[wire.GroupID]Shape
}

// Open opens or creates the log in o.Dir, and reads it to build the index. Damage that concerns
// only particular groups is no error. Those groups are quarantined, and their GroupState.Err
// is set.
//
// The errors include ErrInUse, *FormatError and *CorruptionError. A *CorruptionError means that the
// newest file is unreadable, or has lost a record whose group is unknown. That record could have
// been any group's creation or vote.
func Open(o Options) (*Store, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	if err := fileutil.MakeAbs(&o.Dir); err != nil {
		return nil, err
	}

	o = o.withDefaults()
	if err := makeDir(o.files, o.Dir); err != nil {
		return nil, fmt.Errorf("create log directory: %w", err)
	}

	lock, err := lockDir(o.Dir, syscall.LOCK_EX, os.O_RDWR|os.O_CREATE, o.LockTimeout)
	if err != nil {
		return nil, err
	}

	s := &Store{opts: o, lock: lock, housekeeper: housekeeper{ready: make(chan prepareResult, 1)}}
	if err := s.load(); err != nil {
		return nil, errors.Join(fmt.Errorf("open log %s: %w", o.Dir, err), s.closeSources(), lock.Close())
	}
	return s, nil
}

// load reads all segments in the directory to rebuild the index (the replay). It then removes the
// files that hold nothing of use, and starts to prepare the file for the first commit.
func (s *Store) load() error {
	r := newReplay(s.opts.files, func(c Corrupted) { s.opts.Events(c) })
	last, err := r.replayDir(s.opts.Dir)
	s.mu.groups = r.groups
	s.mu.segments = map[uint32]*segment{}
	for _, seg := range r.segments {
		s.mu.segments[seg.num] = seg
	}

	switch {
	case err != nil:
		return err
	case r.lastFileDamage != nil:
		// The newest file is unreadable, so any group may have lost its last writes.
		return r.lastFileDamage
	case r.allSuspect != nil:
		// A record is lost, and it is not known to which group it belonged.
		return r.allSuspect
	}

	if err := s.resync(r.segments); err != nil {
		return err
	}
	// Quarantine the groups that have lost data.
	r.quarantineUntrusted()
	if err := s.removeAll(r.leftovers); err != nil {
		return err
	}

	for _, seg := range r.segments { // the segment that was active may have unused space at its end
		if err := cutToLength(seg.path, seg.source.sealed.Bytes()); err != nil {
			return fmt.Errorf("cut to length: %w", err)
		}
	}

	s.writer = writer{
		nextSeq:        max(r.next, 1),
		lastSegmentNum: last,
		counts:         r.counts,
		oldestFirst:    r.segments,
		shapes:         map[wire.GroupID]Shape{},
		unreadable:     r.unreadable,
	}
	s.commits.Store(s.writer.nextSeq - 1)
	// When damage quarantines a group, hard links preserve the log's files until no group is
	// quarantined any more. An earlier process may have made such links, so removeDamagedLinks must
	// look for them. It may also have failed to make them.
	s.linkDamagedFiles(r.segmentsOfQuarantined())
	s.removeDamagedLinks()
	s.chooseDrain()
	s.emitOpened(r)
	s.housekeeper.prepare(s, smallJournal)
	return nil
}

// resync makes the last writes durable before Open exposes them. A killed process may have left two
// things only in the page cache: a meta page, with which bbolt commits a transaction, and the last
// record of a journal. After a failed sync Linux even marks the pages clean, so they are rewritten
// as well as synced.
//
// The directory is synced too. The removal of a bbolt file must be durable before Open removes its
// journal.
func (s *Store) resync(segments []*segment) (err error) {
	for i, seg := range segments {
		file := seg.source.sealed
		newest := i == len(segments)-1
		// The last process may have been writing the newest file, and any file that still has its
		// journal.
		if newest || file.journal != nil {
			err = s.opts.files.resync(seg.path, file.MetaAt(), boltfile.PageSize)
		}
		// journalled are the journal's records that the bbolt file lacks.
		if n := len(file.journalled); err == nil && newest && n > 0 {
			last := file.journalled[n-1]
			err = s.opts.files.resync(journalPath(seg.path), last.Off, journal.Room(last.Len))
		}
		if err != nil {
			return fmt.Errorf("sync what the last process wrote: %w", err)
		}
	}
	return s.opts.files.syncDir(s.opts.Dir)
}

func (s *Store) removeAll(paths []string) error {
	for _, path := range paths {
		if err := s.opts.files.remove(path); err != nil {
			return fmt.Errorf("remove leftover: %w", err)
		}
	}
	if len(paths) == 0 {
		return nil
	}
	return s.opts.files.syncDir(s.opts.Dir)
}

func (s *Store) emitOpened(r *replay) {
	e := Opened{Groups: len(r.groups), Generations: len(r.segments), Blobs: r.blobs}
	for _, seg := range r.segments {
		e.Bytes += seg.bytes
	}
	for _, st := range s.Groups() {
		if st.Err != nil {
			e.Quarantined++
			s.opts.Events(Quarantined{Group: st.Group, Err: st.Err})
		}
	}
	s.opts.Events(e)
}

// Commits returns the number of durable commits since the log was created. The number falls only if
// somebody removes the log's files or replaces them by older copies.
func (s *Store) Commits() uint64 { return s.commits.Load() }

// Groups returns the state of every group, by id.
func (s *Store) Groups() []wire.GroupState {
	s.mu.RLock()
	defer s.mu.RUnlock()
	states := make([]wire.GroupState, 0, len(s.mu.groups))
	for _, g := range s.mu.groups {
		states = append(states, g.state())
	}
	slices.SortFunc(states, func(a, b wire.GroupState) int { return cmp.Compare(a.Group, b.Group) })
	return states
}

// Close waits for readers and background work, and closes every file. It is idempotent.
func (s *Store) Close() error {
	s.writing.Lock()
	defer s.writing.Unlock()
	s.mu.Lock()
	wasClosed := s.mu.closed
	s.mu.closed = true
	s.mu.Unlock()
	if wasClosed {
		return nil
	}
	return errors.Join(s.housekeeper.stop(s), s.finishActive(), s.closeSources(), s.lock.Close())
}

// finishActive moves the blobs of the active segment's journal into its bbolt file, and truncates
// the unused end of that file. On a full disk the journal stays. It writes nothing if the store has
// halted, which Fenced reports.
func (s *Store) finishActive() error {
	if s.writer.active == nil || s.Fenced() != nil {
		return nil
	}
	a := s.writer.active.source.active
	switch err := a.finish(); {
	case errors.Is(err, wire.ErrNoSpace):
		return nil
	case err != nil:
		return fmt.Errorf("finish %s: %w", a.path, err)
	}
	return cutToLength(a.path, a.size())
}

// closeSources gives up the store's own hold on the open file (source) of every segment. It waits
// until the last reader has released each file, which closes it.
func (s *Store) closeSources() error {
	s.mu.Lock()
	var sources []*source
	for _, seg := range s.mu.segments {
		sources = append(sources, seg.source)
	}
	s.mu.Unlock()
	var errs []error
	for _, src := range sources {
		src.retire()
		<-src.closed
		errs = append(errs, src.err)
	}
	return errors.Join(errs...)
}
