package snapshotstream

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"flotilla/internal/sys/crashpoint"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
)

// Config says where and how a Store keeps snapshots.
type Config struct {
	// Dir is the node's data directory, which must exist. The Store owns snap/ and recv/ in it.
	Dir string
	// Files is the file system to use. If it is nil, the operating system's is used.
	Files Files
	// Free returns the number of free bytes on a directory's disk. If it is nil, the operating
	// system is asked.
	Free func(dir string) (int64, error)
	// ReserveBytes is the free space that snapshots must leave; 0 means 128 MiB. A small snapshot
	// may use part of this reserve, because taking it may allow a long log or a large state to be
	// removed. It must leave three eighths of the reserve plus its own size: with the default, a
	// snapshot of 1 MiB must leave 49 MiB.
	ReserveBytes int64
	// Admit, if it is not nil, is called before a snapshot is received. It may refuse the snapshot
	// with a *fileutil.LowSpaceError. It is not called when an interrupted transfer resumes.
	Admit func(Header) error
	// ChunkSize is the chunk size of new snapshots in bytes; 0 means DefaultChunk.
	ChunkSize uint32
}

// Store keeps the newest two snapshots of each of a node's groups in a directory. It is safe for
// concurrent use. Calls for one group wait for each other's disk I/O; calls for different groups
// do not.
//
// A snapshot is first written under a temporary name: by a Writer if it is taken at this node, or
// by a Receiver if it comes from a peer. A partly received snapshot survives a restart. A complete
// file is published, which means renamed to its final name. The group's older files are then
// pruned. A file that turns out to be damaged is set aside under another name.
//
// A reference is a snapshot without a file. It refers to a state that the group's state machine
// keeps in its own files (Shelf.Refer). It "lapses" when the machine discards that state. Of the
// Store's methods, only OpenReferences returns references.
type Store struct {
	cfg   Config
	files Files
	paths layout
	// recovered lists the steps with which Open has cleaned up the directory.
	recovered   []Step
	importCount atomic.Uint64 // numbers the temporary files of imports (Stage)

	mu     sync.Mutex
	groups map[wire.GroupID]*group
}

// group holds the store's knowledge of one group's snapshots.
type group struct {
	id wire.GroupID
	// newestFile is the header of stored[0], or nil. It can be read without mu, which is held
	// during disk I/O.
	newestFile atomic.Pointer[Header]
	// newestRef is the newest snapshot without a file. lastSentRef is the one from which a transfer
	// to a peer last read a chunk. Both may be nil, and need no lock.
	newestRef, lastSentRef atomic.Pointer[reference]

	mu     sync.Mutex        // guards everything below and the group's files
	stored []*storedSnapshot // newest first
	// partial is the group's partly received snapshot, or nil.
	partial *partialSnapshot
	// creating is the unfinished file of the group's Writer, of which there is at most one, or nil.
	// Drop clears it, which invalidates that Writer.
	creating    *draft
	corruptions []corruptionRecord // the snapshots whose transfers were corrupt, oldest first
}

// storedSnapshot is a complete snapshot. readers counts the readers that have its file open.
type storedSnapshot struct {
	header  Header
	readers int
}

// Open cleans up after the previous process and returns the Store. It fails with an error of the
// file system, or with a *VersionError if a snapshot was written by a later version. A damaged
// snapshot is no error: it is set aside, and Recovered lists it.
func Open(cfg Config) (*Store, error) {
	cfg.ChunkSize = cmp.Or(cfg.ChunkSize, DefaultChunk)
	if cfg.ChunkSize < MinChunk || cfg.ChunkSize > MaxChunk {
		return nil, fmt.Errorf("open snapshots in %s: %w: chunk size %d, it has to be %d to %d",
			cfg.Dir, ErrHeader, cfg.ChunkSize, MinChunk, MaxChunk)
	}

	cfg.ReserveBytes = cmp.Or(cfg.ReserveBytes, defaultReserveBytes)
	if cfg.Files == nil {
		cfg.Files = osFiles{}
		if err := fileutil.MakeAbs(&cfg.Dir); err != nil {
			return nil, err
		}
	}
	if cfg.Free == nil {
		cfg.Free = fileutil.FreeSpace
	}

	s := &Store{
		cfg:    cfg,
		files:  cfg.Files,
		paths:  layout{cfg.Dir},
		groups: map[wire.GroupID]*group{},
	}
	if err := s.recover(); err != nil {
		return nil, fmt.Errorf("open snapshots in %s: %w", cfg.Dir, err)
	}
	return s, nil
}

// recover creates the directories, cleans up the files that the previous process left, and loads
// the remaining ones. scanDir lists the files, plan decides which to remove or rename, and execute
// does that.
func (s *Store) recover() error {
	for _, dir := range []string{s.paths.snaps(), s.paths.received()} {
		if err := s.files.Mkdir(dir); err != nil {
			return err
		}
	}
	if err := s.files.SyncDir(s.cfg.Dir); err != nil {
		return err
	}

	before, err := scanDir(s.files, s.paths)
	if err != nil {
		return err
	}

	s.recovered = plan(&before, s.paths)
	if err := execute(s.files, s.recovered); err != nil {
		return err
	}

	// Scan again to see what remains. A second plan must find nothing left to do.
	after, err := scanDir(s.files, s.paths)
	if err != nil {
		return err
	}
	if left := plan(&after, s.paths); len(left) > 0 {
		return fmt.Errorf("leftovers stay: %v", left)
	}

	for _, f := range after.snaps {
		s.addSnapshot(s.group(f.Group), f.Header)
	}
	// Partly received snapshots can be resumed from their checkpoint, which says how many bytes are
	// durable. Since an earlier process wrote them, Receiver.resume first reads their last chunks
	// again.
	for _, f := range after.partials {
		s.group(f.header.Group).partial = &partialSnapshot{
			header:             f.header,
			checkpoint:         f.checkpoint,
			fromEarlierProcess: true,
		}
	}
	return nil
}

// Recovered returns the steps that Open took to clean up: which files it removed, finished, or set
// aside as damaged.
func (s *Store) Recovered() []Step { return slices.Clone(s.recovered) }

// group returns the record of a group, and creates it on first use.
func (s *Store) group(id wire.GroupID) *group {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.groups[id]
	if g == nil {
		g = &group{id: id}
		s.groups[id] = g
	}
	return g
}

// lookupGroup returns the record of a group, nil if it has none.
func (s *Store) lookupGroup(id wire.GroupID) *group {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.groups[id]
}

// List returns the complete snapshots of a group, the newest first.
func (s *Store) List(id wire.GroupID) []Header {
	g := s.group(id)
	g.mu.Lock()
	defer g.mu.Unlock()
	list := make([]Header, len(g.stored))
	for i, k := range g.stored {
		list[i] = k.header
	}
	return list
}

// Newest returns the newest snapshot of a group without waiting for the disk. The replica may not
// have installed that snapshot yet, so the caller must compare it with the group's log and state
// machine.
func (s *Store) Newest(id wire.GroupID) (Header, bool) {
	g := s.lookupGroup(id)
	if g == nil {
		return Header{}, false
	}
	if h := g.newestFile.Load(); h != nil {
		return *h, true
	}
	return Header{}, false
}

// Drop removes all files of a group whose replica leaves this node. Its Writer and Receiver fail
// with ErrTakenOver. Open snapshots stay readable.
func (s *Store) Drop(id wire.GroupID) error {
	// Drop is called before the creation of each replica. Do not allocate a record for a group that
	// has neither a record nor files.
	if s.lookupGroup(id) == nil {
		if _, err := s.files.List(s.paths.group(id)); errors.Is(err, fs.ErrNotExist) {
			return nil
		}
	}
	g := s.group(id)
	g.mu.Lock()
	defer g.mu.Unlock()
	if err := s.drop(g); err != nil {
		return fmt.Errorf("drop snapshots of group %d: %w", id, err)
	}
	return nil
}

func (s *Store) drop(g *group) error {
	g.creating = nil
	g.stored = nil
	g.corruptions = nil
	g.lastSentRef.Store(nil)
	g.newestRef.Store(nil)
	g.updateNewest()
	if err := s.deletePartial(g); err != nil {
		return err
	}

	names, err := s.files.List(s.paths.group(g.id))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	for _, name := range names {
		if err := removeIfExists(s.files, filepath.Join(s.paths.group(g.id), name)); err != nil {
			return err
		}
	}
	if err := removeIfExists(s.files, s.paths.group(g.id)); err != nil {
		return err
	}
	return s.files.SyncDir(s.paths.snaps())
}

// Forget frees the in-memory records of groups that were dropped, and that deleted reports as
// permanently deleted. deleted must not call the Store.
//
// Drop itself cannot free a record. The group may get a new replica here, and the calls for the old
// and the new replica must wait for the same lock, which is in the record.
func (s *Store) Forget(deleted func(wire.GroupID) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.groups, func(id wire.GroupID, g *group) bool {
		// Do not wait for a group that is busy with the disk; its record stays for a later call.
		if !deleted(id) || !g.mu.TryLock() {
			return false
		}
		defer g.mu.Unlock()
		return len(g.stored) == 0 && g.partial == nil && g.creating == nil
	})
}

// Groups returns the groups that have a snapshot, sorted by id.
func (s *Store) Groups() []wire.GroupID {
	s.mu.Lock()
	defer s.mu.Unlock()
	var ids []wire.GroupID
	for id, g := range s.groups {
		if g.newestFile.Load() != nil {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// SetAside takes a damaged snapshot out of use. The file is renamed and kept for inspection. Any
// file that was set aside for the group before is removed.
func (s *Store) SetAside(h Header) error {
	g := s.group(h.Group)
	g.mu.Lock()
	defer g.mu.Unlock()
	i := g.find(h.Index)
	if i < 0 || g.stored[i].header.ID != h.ID {
		return fmt.Errorf("set snapshot %s of group %d aside: %w", h.ID, h.Group, ErrNotHeld)
	}

	names, err := s.files.List(s.paths.group(h.Group))
	if err != nil {
		return err
	}

	var earlier []Listed
	for _, name := range names {
		if filepath.Ext(name) == filepath.Ext(badSuffix) {
			earlier = append(earlier, Listed{Group: h.Group, Path: filepath.Join(s.paths.group(h.Group), name)})
		}
	}

	damaged := Listed{Group: h.Group, Path: s.paths.file(&h, snapSuffix), Err: ErrCorrupt}
	if err := execute(s.files, planSetAside(damaged, earlier)); err != nil {
		return err
	}
	g.stored = slices.Delete(g.stored, i, i+1)
	g.updateNewest()
	return nil
}

// updateNewest updates g.newestFile. The caller holds the group's lock.
func (g *group) updateNewest() {
	if len(g.stored) == 0 {
		g.newestFile.Store(nil)
		return
	}
	g.newestFile.Store(&g.stored[0].header)
}

// find returns the position in g.stored of the snapshot with the log index i, or -1.
func (g *group) find(i wire.Index) int {
	return slices.IndexFunc(g.stored, func(k *storedSnapshot) bool { return k.header.Index == i })
}

// checkIsNewer returns nil if h is newer than all of the group's snapshots. It returns ErrHeld if
// the newest has the same index and term as h, and otherwise ErrOvertaken.
func (g *group) checkIsNewer(h *State) error {
	if len(g.stored) == 0 || g.stored[0].header.Index < h.Index {
		return nil
	}
	if newest := &g.stored[0].header; newest.Index == h.Index && newest.Term == h.Term {
		return ErrHeld
	}
	return ErrOvertaken
}

// addSnapshot records a published snapshot and prunes old ones. The caller holds the group's lock.
func (s *Store) addSnapshot(g *group, h Header) {
	g.stored = append(g.stored, &storedSnapshot{header: h})
	slices.SortFunc(g.stored, func(a, b *storedSnapshot) int {
		return newerFirst(&a.header, &b.header)
	})
	g.updateNewest()
	s.prune(g, Kept)
}

// Trim removes the older of a group's two snapshots if its index is below minIndex. The newest
// always stays.
func (s *Store) Trim(id wire.GroupID, minIndex wire.Index) {
	g := s.group(id)
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.stored) > 1 && g.stored[1].header.Index < minIndex {
		s.prune(g, 1)
	}
}

// prune removes all but the newest keep of a group's snapshot files. It also removes every file
// that is older than the group's newest reference. A file that is open stays, so that a transfer
// which breaks can resume with it. A removal that fails is retried by the next call. The caller
// holds the group's lock.
func (s *Store) prune(g *group, keep int) {
	var referenceIndex wire.Index
	// A reference that has lapsed does not count, because the machine may then need an older file.
	if r := g.newestRef.Load(); r != nil && !r.source.Lapsed() {
		referenceIndex = r.state.Index
	}
	s.removeFiles(g, keep, referenceIndex)
}

// removeFiles removes the files of g that are not open, except for the newest keep of those at
// minIndex or later. The caller holds the group's lock.
func (s *Store) removeFiles(g *group, keep int, minIndex wire.Index) {
	for i, stored := range slices.Backward(g.stored) {
		outdated := i >= keep || stored.header.Index < minIndex
		if !outdated || stored.readers != 0 {
			continue
		}
		if err := removeIfExists(s.files, s.paths.file(&stored.header, snapSuffix)); err == nil {
			g.stored = slices.Delete(g.stored, i, i+1)
			g.updateNewest()
		}
	}
}

// makeGroupDir creates the directory of a group, durably.
func (s *Store) makeGroupDir(id wire.GroupID) error {
	return makeDir(s.files, s.paths.group(id))
}

func makeDir(files Files, dir string) error {
	if err := files.Mkdir(dir); err != nil {
		return err
	}
	return files.SyncDir(filepath.Dir(dir))
}

// checkSpace returns a *fileutil.LowSpaceError unless the disk has room for need more bytes and
// still keeps its reserve. length is the size of the snapshot's whole body, on which the reserve
// depends.
func (s *Store) checkSpace(need int64, length uint64) error {
	// A small snapshot may use part of the reserve, because it may allow a long log to be removed.
	// It must leave three eighths of the reserve plus its own length.
	reserve := min(s.cfg.ReserveBytes, s.cfg.ReserveBytes/8*3+int64(length))
	_, err := fileutil.CheckSpace(s.cfg.Free, s.cfg.Dir, need+reserve)
	return err
}

// publish renames a synced snapshot to its final name, durably. A marker file exists until the
// rename is durable. If the process is killed meanwhile, the next one sees the marker and syncs the
// directory before it relies on the snapshot.
func publish(files Files, from, to string) error {
	marker := strings.TrimSuffix(to, snapSuffix) + namingSuffix
	if f, err := files.Create(marker); err == nil {
		_ = f.Close() // the file is empty, so an error loses nothing
	} else if !errors.Is(err, fs.ErrExist) {
		return err
	}
	if err := files.Rename(from, to); err != nil {
		return errors.Join(err, removeIfExists(files, marker))
	}
	if err := syncRename(files, from, to); err != nil {
		return err
	}
	_ = removeIfExists(files, marker) // if this fails, the next start removes it
	return nil
}

// syncRename makes a rename durable. It syncs the target directory first; in the other order a
// power cut could lose both names.
func syncRename(files Files, from, to string) error {
	// Tests can crash the process here, right after a received snapshot has been renamed.
	if filepath.Ext(from) == partSuffix {
		crashpoint.Here(crashpoint.ReceiveRenamed)
	}
	if err := files.SyncDir(filepath.Dir(to)); err != nil {
		return err
	}
	if filepath.Dir(from) == filepath.Dir(to) {
		return nil
	}
	return files.SyncDir(filepath.Dir(from))
}
