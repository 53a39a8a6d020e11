package salvage

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/host/replica/aside"
	"flotilla/internal/host/replica/hashcheck"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/internal/host/replica/owner"
	"flotilla/internal/host/starts"
	"flotilla/raft/logstore"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

// lockWait is how long to wait for the lock on a directory's catalog, which a node holds while
// it runs.
const lockWait = 200 * time.Millisecond

// directory is a stopped node's data directory, open for reading.
//
// Save rebuilds the state of groups from what such directories still have, and a job is one run of
// Save. A directory offers up to three things for a group: its Raft log, its snapshots, and the
// files that a state machine keeps on disk (a diskState). view is the node's catalog, which is the
// state of group 0.
type directory struct {
	path string
	// view is nil if the catalog is damaged or missing, and NoCatalog then says why.
	view      *catalog.View
	NoCatalog error
	// self is the directory's identity. Without a catalog, it has at most the generation from the
	// record of starts, and the node that another catalog has for that generation.
	self      catalog.Identity
	starts    starts.Record
	log       *logstore.Reader // nil if the log is gone
	snapshots map[wire.GroupID][]snapshot
	// reverted says that the directory is known to be an older copy of a node's directory, or a
	// clone of one.
	reverted bool
	// diverged are the groups whose state here has differed from a majority. hasForeignMachines
	// says that the machines' directories belong to another data directory.
	diverged           []wire.GroupID
	hasForeignMachines bool
}

// snapshot is a snapshot file and the directory that holds it.
type snapshot struct {
	snapshotstream.Listed
	dir *directory
}

func catalogPath(dir string) string { return filepath.Join(dir, "catalog.db") }

// open opens all directories of the job, and checks that they belong to one cluster. It lists their
// logs, snapshots and diskStates.
func (j *job) open(ctx context.Context) error {
	for _, path := range j.cfg.Dirs {
		if err := context.Cause(ctx); err != nil {
			return err
		}
		d := &directory{path: path, snapshots: map[wire.GroupID][]snapshot{}}
		j.dirs = append(j.dirs, d)
		d.starts = j.readStarts(d)
		if err := j.readCatalog(ctx, d); err != nil {
			return err
		}
		if err := j.openFiles(d); err != nil {
			return err
		}
		if d.view == nil && !d.hasData() {
			return d.NoCatalog
		}
		j.noteAside(d)
	}
	if err := j.identify(); err != nil {
		return err
	}

	for _, d := range j.dirs {
		if err := errors.Join(j.listDiskStates(ctx, d, j.identity.ClusterID), j.dropDiverged(d)); err != nil {
			return err
		}
	}
	return nil
}

// noteAside adds a note for each folder that the node of d has set aside. No verdict covers those.
func (j *job) noteAside(d *directory) {
	folders, err := aside.List(d.path)
	if err != nil {
		j.addNote("what %s may have set aside cannot be listed, and is not used: %v", d.path, err)
	}
	for _, f := range folders {
		j.addNote("%[1]s is set aside and not used, but may have writes that the result lacks: "+
			"save it with `flotilla aside save %[2]s/%[3]d FILE --data %[4]s`", f.Path, aside.Dir, f.Number, d.path)
	}
}

// dropDiverged leaves out the snapshots and diskStates of those replicas in d that have diverged:
// when the group's replicas compared hashes of their states, a majority had another hash. Their
// logs are still used.
//
// The comparison has left a marker file for each such replica. A node may since have got a new
// replica of the group, to which the marker does not apply. So MarkedIn compares each marker with
// ReplicaSince, the index at which the node's present replica joined.
func (j *job) dropDiverged(d *directory) error {
	groups, err := hashcheck.MarkedIn(d.path, func(id wire.GroupID) wire.Index {
		if d.view == nil {
			return 0 // every marker may apply
		}
		g, _ := d.view.FindGroup(id)
		return g.ReplicaSince(d.view.Identity.NodeID)
	})
	d.diverged = groups
	for _, g := range groups {
		j.addNote("group %d: the state in %s differed from a majority and is not used; to use it all the same, remove %s",
			g, d.path, hashcheck.MarkerPath(d.path, g))
		delete(d.snapshots, g)
		if len(j.diskStates[g]) > 0 {
			j.diskStates[g] = slices.DeleteFunc(j.diskStates[g], func(state diskState) bool {
				return state.dir == d
			})
		}
	}
	return err
}

// openFiles opens the log of d, and lists its snapshots.
func (j *job) openFiles(d *directory) error {
	if !j.leavesOutForeign(d, "log") {
		if err := j.openLog(d); err != nil {
			return err
		}
	}
	d.hasForeignMachines = j.leavesOutForeign(d, machinestate.Folder)
	if j.leavesOutForeign(d, "snap") {
		return nil
	}
	files, err := snapshotstream.ListDir(d.path)
	for _, f := range files {
		d.snapshots[f.Group] = append(d.snapshots[f.Group], snapshot{f, d})
	}
	return err
}

// leavesOutForeign reports whether a folder of d belongs to another data directory, and notes that.
// Its files would pass for those of the groups that have the same ids here.
func (j *job) leavesOutForeign(d *directory, folder string) bool {
	if d.view == nil {
		return false
	}
	// The folder's reader meets any other error again.
	_, err := owner.Check(filepath.Join(d.path, folder), d.self)
	foreign, isForeign := errors.AsType[*owner.ForeignError](err)
	if isForeign {
		j.addNote("%v, and is not used", foreign)
	}
	return isForeign
}

func (j *job) openLog(d *directory) (err error) {
	d.log, err = logstore.OpenReader(filepath.Join(d.path, "log"), func(c logstore.Corrupted) {
		// Note only damage that has destroyed data and concerns no particular group. Damage to one
		// group is reported later, with that group.
		if !c.Harmless && len(c.Err.Groups) == 0 {
			j.addNote("%v", c.Err)
		}
	})
	if errors.Is(err, fs.ErrNotExist) {
		j.addNote("%s has no log", d.path)
		return nil
	}
	return err
}

func (j *job) close() {
	for _, d := range j.dirs {
		if d.log != nil {
			_ = d.log.Close() // it was only read
		}
	}
}

// replica is one group's log in one directory.
type replica struct {
	wire.GroupState
	dir *directory
	// commit is the last entry of this log that the directory knows to be committed.
	commit wire.Index
}

// replica returns the log of group g, or nil.
func (d *directory) replica(g wire.GroupID) *replica {
	if d.log == nil {
		return nil
	}
	state, found := d.log.State(g)
	if !found {
		return nil
	}
	// The entries before First were compacted, so they are committed too.
	r := &replica{GroupState: state, dir: d, commit: max(state.HardState.Commit, state.First-1)}

	if d.view == nil {
		return r
	}

	// For group 0 the catalog may prove more: the entries that it has applied are committed. But
	// that holds for this log's entries only if the catalog was built from them. If a snapshot has
	// the catalog's index, the catalog may have been installed from that snapshot. A crash during
	// the install may then have left an old log, with other entries up to that index.
	installed := slices.ContainsFunc(d.snapshots[g], func(s snapshot) bool {
		return s.Header.Index == d.view.Applied
	})
	if g == wire.MetadataGroup && !installed && d.view.Applied <= r.Last {
		r.commit = max(r.commit, d.view.Applied)
	}
	return r
}

// term returns the term of entry i, and whether the log knows it.
func (r *replica) term(i wire.Index) (wire.Term, bool) {
	t, err := r.dir.log.Term(r.Group, i)
	return t, err == nil
}

// read passes the snapshot's body to the function use. It then reads the rest of the body, so that
// the checksums of the whole file are verified.
func (s *snapshot) read(use func(io.Reader) error) error {
	if s.Err != nil {
		return s.Err
	}
	f, err := os.Open(s.Path)
	if err != nil {
		return err
	}
	defer f.Close()

	body, err := snapshotstream.NewDecoder(f)
	if err != nil {
		return err
	}
	if err := use(body); err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, body)
	return err
}

// modified returns the modification time of a file, or zero if it is not known.
func modified(path string) time.Time {
	info, err := os.Stat(path)
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}
