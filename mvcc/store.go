package mvcc

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"

	"flotilla"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/sys/runtimeutil"
	"flotilla/internal/util/guard"
	"flotilla/mvcc/internal/tree"
	"flotilla/raft/wire"
)

const (
	fileSuffix = ".tree"
	newSuffix  = ".new" // follows fileSuffix in the name of a file that is still being built

	// reserveBytes is the free disk space that the keyspaces' files must leave untouched. The Raft
	// log leaves more than that. So when the log has run out of space, the node can still store
	// what it has applied, and replace a large file by a small one.
	reserveBytes = 48 << 20
	// cacheBytes bounds two caches together: that of the tree nodes of all files, and that of the
	// numbers of keys in ranges (countCache). It is enough for the latest versions of two million
	// short keys.
	cacheBytes = 128 << 20
	// A file counts as large once it has largeFileShare times Options.FlushBytes. A large file's
	// tree may use small leaves, because there they save enough writing to be worth their
	// additional reads.
	largeFileShare = 8
	// maxFlushBytes bounds Options.FlushBytes. A layer, which holds a keyspace's changes in memory,
	// may grow to 15 times that, and can address only 16 GiB.
	maxFlushBytes = 1 << 30
)

// Options tune a Store. The zero value is usable. None of them changes a response.
type Options struct {
	// Logger receives the messages about problems with files.
	Logger *slog.Logger
	// Damaged is called once for a machine that has stopped, for one of two reasons:
	//   - It has found its file damaged. The error is then a flotilla.ErrReopen, and reopening the
	//     machine repairs it.
	//   - It has panicked. The error is then no ErrReopen, so Host.ReportDamage does not treat it
	//     as damage.
	//
	// Damaged must not block or call the machine.
	Damaged func(flotilla.GroupID, error)
	// Guard is notified of panics. Package server/keyspaces sets it.
	Guard *guard.Guard
	// Memory is the memory of the node, in bytes. A small value lowers the size of the caches and
	// the defaults below. If it is 0, the Store lowers nothing. Package server/keyspaces fills in a
	// 0 with the machine's memory, and derives its own budget from it.
	Memory int64
	// FlushBytes is the size of a keyspace's changes in memory at which the next Tick writes them
	// to its file. It is also the size of one step of other maintenance. Default: 8 MiB. A keyspace
	// whose writes are scattered over many keys gathers up to six times as much. More than 1 GiB
	// counts as 1 GiB.
	FlushBytes int64
	// MaxDirtyBytes bounds the changes in memory of all keyspaces together. Beyond it, writes wait
	// for the disk. Default: 256 MiB.
	MaxDirtyBytes int64
	// MaxOpenFiles bounds the files that stay open between requests. Default: a quarter of the
	// process's limit, up to 4,096.
	MaxOpenFiles int
	// FreeSpace, if set, is called instead of asking the file system for its free space. It is
	// for tests.
	FreeSpace func(dir string) (int64, error)
	// NoSync leaves out all syncs, and the reads that verify the synced data. It is for tests.
	NoSync bool
}

// Store holds the machines of one node and owns their directory. Its methods are safe for
// concurrent use.
//
// A machine is the state machine of one keyspace, and has one file in the directory, named after
// its group. The file is a B-tree with several tables, which the first byte of a key selects. A
// machine keeps recent changes in memory, in layers. The owner of the Store calls Tick
// periodically, which flushes those changes to the files and does other maintenance. Tick visits
// only the active machines, so idle keyspaces cost nothing.
//
// A leftover is a file that no machine uses, but that is kept: it was set aside as damaged, or no
// machine could be made from it.
type Store struct {
	// Set by Open.
	dir     string
	options Options
	// helpers is how many goroutines do maintenance in addition to Tick's own.
	helpers        int
	batchResponses int                // maxBatchResponses, except in tests
	syncDir        func(string) error // fileutil.SyncDir, except in tests

	// These fields are shared by all machines, and used without a lock of the Store. pool bounds
	// the open files and the cached tree nodes. dirMade says that dir has been created. lowSpace
	// says that the disk is nearly full (Squeeze).
	pool      tree.Pool
	counts    countCache
	observers atomic.Pointer[[]Observer]
	dirty     atomic.Int64 // bytes in the layers of all machines
	ticks     atomic.Int64
	paused    atomic.Int64 // nanoseconds for which writes were slowed down (Pace)
	dirMade   atomic.Bool
	lowSpace  atomic.Bool

	// tickMu is held during a Tick.
	tickMu sync.Mutex
	active []*Machine // the machines that Tick visits

	writer string // see SetWriter

	// createMu is held while a machine is created, and while files without a machine are removed.
	// So the file of a machine that is being created is not among those.
	createMu  sync.Mutex
	closed    bool
	cluster   wire.ClusterID            // the id in the files' headers; zero before Identify
	leftovers map[flotilla.GroupID]bool // the groups whose files are leftovers
	// incoherent marks the leftovers whose damage no checksum shows, such as a missing entry.
	incoherent map[flotilla.GroupID]bool
	listed     bool // whether the directory was searched for the leftovers of earlier processes

	// mu guards the fields below. No other lock is taken under it.
	mu       sync.RWMutex
	machines map[flotilla.GroupID]*Machine
	// suspects has the reason why a machine has stopped. The entry stays until the machine's file
	// has been checked.
	suspects map[flotilla.GroupID]error
	woken    []*Machine // machines that join active at the next Tick
}

// Open returns a Store for the directory dir. It reads nothing until Machine is called, and creates
// dir only when the first file is written.
func Open(dir string, o Options) (*Store, error) {
	if dir == "" || o.Memory < 0 || o.FlushBytes < 0 || o.MaxDirtyBytes < 0 || o.MaxOpenFiles < 0 {
		return nil, errors.New("a store of keyspaces needs a directory, and limits that are not negative")
	}
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}

	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	o.Guard = cmp.Or(o.Guard, &guard.Guard{Log: o.Logger})
	// On a small node, the defaults are fractions of its memory. Unknown memory lowers none
	// of them.
	memory := cmp.Or(o.Memory, math.MaxInt64)
	o.FlushBytes = cmp.Or(o.FlushBytes, min(8<<20, memory/256+1))
	o.FlushBytes = min(o.FlushBytes, maxFlushBytes)
	o.MaxDirtyBytes = cmp.Or(o.MaxDirtyBytes, min(256<<20, memory/16))
	if o.FreeSpace == nil {
		o.FreeSpace = fileutil.FreeSpace
	}

	s := &Store{
		dir:            dir,
		options:        o,
		batchResponses: maxBatchResponses,
		machines:       map[flotilla.GroupID]*Machine{},
	}
	s.helpers = int(min(int64(runtime.GOMAXPROCS(0)/helperProcessors), o.Memory/helperMemory))
	s.leftovers = map[flotilla.GroupID]bool{}
	s.suspects = map[flotilla.GroupID]error{}
	s.incoherent = map[flotilla.GroupID]bool{}

	s.pool.MaxOpen = cmp.Or(o.MaxOpenFiles, min(runtimeutil.OpenFiles()/4, 4096))
	s.pool.Sync = (*os.File).Sync
	s.pool.ReadBack = !o.NoSync
	s.pool.MaxCached = min(cacheBytes, memory/16)
	s.pool.Hot = func(key []byte) bool { // cache the tables that every write reads
		return key[0] == tableKeys || key[0] == tableUsers || key[0] == tableIntervals
	}
	s.pool.LargeFile = largeFileShare * o.FlushBytes
	// The table of records, which holds the values, is appended to in order. Writes to all other
	// tables may land anywhere.
	s.pool.Scattered = func(key []byte) bool { return key[0] != tableRecords }
	s.syncDir = fileutil.SyncDir
	if o.NoSync {
		s.pool.Sync = func(*os.File) error { return nil }
		s.syncDir = func(string) error { return nil }
	}

	// The cached counts of ranges take their share out of the memory for tree nodes.
	s.counts = countCache{
		maxBytes: s.pool.MaxCached / countCacheShare,
		gap:      milestoneKeys,
		lists:    map[*countList]bool{},
	}
	s.pool.MaxCached -= s.counts.maxBytes
	s.observers.Store(new([]Observer))
	return s, nil
}

// Machine creates the *Machine of a group from its file, if there is one. An earlier machine of the
// group is stopped.
func (s *Store) Machine(g flotilla.GroupID) (flotilla.StateMachine, error) {
	s.createMu.Lock()
	defer s.createMu.Unlock()
	if s.closed {
		return nil, ErrClosed
	}

	earlier := s.Lookup(g)
	if earlier != nil {
		earlier.stop()
	}

	m := &Machine{store: s, group: g}
	if err := s.options.Guard.Do(g, "opening the file", m.load); err != nil {
		// The file has no machine. As a leftover, it is removed once the keyspace has left.
		s.leftovers[g] = true
		if earlier != nil {
			s.forget(earlier)
			s.notifyEnded(g)
		}
		return nil, s.hidePath(fmt.Errorf("keyspace of group %d: %w", g, m.classify(err)))
	}

	s.mu.Lock()
	s.machines[g] = m
	if m.active {
		s.woken = append(s.woken, m)
	}
	s.mu.Unlock()
	s.notifyReplaced(g)
	return m, nil
}

// Lookup returns the machine of a group, or nil if this node has none.
func (s *Store) Lookup(g flotilla.GroupID) *Machine {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.machines[g]
}

// Groups returns the groups that have a machine, in order.
func (s *Store) Groups() []flotilla.GroupID {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return slices.Sorted(maps.Keys(s.machines))
}

func (s *Store) forget(m *Machine) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.machines[m.group] == m {
		delete(s.machines, m.group)
	}
}

// Close flushes and closes all files. Call it after Host.Close. A flush that fails on a full disk
// is no error, because the log still has those changes.
func (s *Store) Close() (err error) {
	for _, g := range s.Groups() {
		if m := s.Lookup(g); m != nil && m.failure() == nil {
			if failed := m.Flush(); err == nil && !errors.Is(failed, flotilla.ErrNoSpace) {
				err = failed
			}
		}
	}
	s.Abandon()
	return err
}

// Abandon closes all files without a flush, as a crash would.
func (s *Store) Abandon() {
	s.createMu.Lock()
	defer s.createMu.Unlock()
	s.closed = true
	for _, g := range s.Groups() {
		if m := s.Lookup(g); m != nil {
			_ = s.options.Guard.Do(g, "closing the file", func() error {
				m.stop()
				return nil
			})
			s.forget(m)
		}
	}
}

// removeHalfBuilt removes the unfinished files that a crash has left of groups without a machine.
// A finished file stays, because only the node's catalog can tell whether it is the last copy.
func (s *Store) removeHalfBuilt() {
	s.createMu.Lock()
	defer s.createMu.Unlock()
	if s.closed {
		return
	}
	files, _ := os.ReadDir(s.dir) // most nodes have no such directory
	for _, f := range files {
		g, suffix, ours := parseName(f.Name())
		if !ours || suffix != newSuffix || s.Lookup(g) != nil || s.leftovers[g] {
			continue
		}
		if err := removeFile(filepath.Join(s.dir, f.Name())); err != nil {
			s.options.Logger.Warn("the half-built file of a former keyspace cannot be removed", "error", err)
		}
	}
}

func (s *Store) path(g flotilla.GroupID) string {
	return filepath.Join(s.dir, strconv.FormatUint(uint64(g), 10)+fileSuffix)
}

// checkFreeSpace fails unless the disk has space for size bytes besides reserveBytes.
func (s *Store) checkFreeSpace(size int64) error {
	_, err := fileutil.CheckSpace(s.options.FreeSpace, s.dir, size+reserveBytes)
	return err
}

// merge writes changes into the tree base, and returns the new version of the tree. It fails unless
// the disk has space for size more bytes.
func (s *Store) merge(base tree.Version, changes []tree.Entry, size int64) (tree.Version, error) {
	if err := s.checkFreeSpace(size); err != nil {
		return base, err
	}
	return base.Merge(changes)
}
