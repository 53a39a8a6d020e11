// Package salvage makes an archive from the data directories that are left of a lost cluster.
// flotilla.Restore builds a new cluster from that archive.
//
// It needs no majority and no network, and never writes to the directories. For each group it
// restores the newest readable snapshot into a new state machine, and applies the longest history
// that the directories' logs support. The machine's state then goes into the archive. If salvage
// cannot show that every acknowledged write is there, it writes nothing until the caller accepts
// the loss.
//
// The machines must support snapshots (Freeze and Restore). If a machine has run without those
// methods, it is enough to add them for the salvage: its log was never shortened, so the whole
// state can be replayed. internal/operator/clusterrestore/machines.go shows how to configure
// salvage for keyspaces.
//
//	report, err := salvage.Save(ctx, salvage.Config{
//		Dirs:       []string{"data-1"},
//		Archive:    "rescue.snap",
//		NewMachine: newMachine,
//	})
package salvage

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/saved"
	"flotilla/raft/wire"
	"flotilla/snapshotstream/archive"
)

// Config says what Save reads, what it writes and which losses it accepts.
type Config struct {
	// Dirs are data directories of stopped nodes of one cluster, each as its node left it. A
	// directory whose catalog is damaged or missing is used too. If no catalog names one of its
	// keyspaces, that is saved as group-ID, and the Report says so.
	Dirs []string
	// Catalog, if set, names the groups if the directories cannot. It is the view of a running node
	// of the same cluster, and is ignored if the directories are known to be of another.
	Catalog *catalog.View
	// Only, if not nil, lists the groups to save. The archive shows all others as deleted, and has
	// an empty key-value store.
	Only []flotilla.GroupID
	// Archive is the file to write. If it exists, Replace must be set.
	Archive string
	Replace bool
	// NewMachine returns an empty machine for a group other than group 0. The machine must be a
	// Snapshotter. kind is "" for the default kind. A Durable machine, which keeps its state in
	// files of its own, must put them in a temporary place, never in a node's directory. Save uses
	// one machine at a time and closes none.
	NewMachine func(group flotilla.GroupID, kind string) (flotilla.StateMachine, error)
	// DiskKinds are those of the nodes' flotilla.Config. NewMachine is not called for these kinds,
	// and may be nil if there are no others. Save opens copies of the machines' directories, which
	// it makes beside Archive, so leave space there for two states. It releases each machine.
	DiskKinds map[string]flotilla.DiskKind
	// MachineVersion is the version of those machines, as in flotilla.Config. An older machine
	// could misread a command or a state, so it must be at least that of the cluster.
	MachineVersion uint32
	// Kept, if set, lists the states that Durable machines have left in the data directory dir.
	// Save uses such a state if it is ahead of what the snapshots and logs give, as when those are
	// damaged. Large keyspaces and large machines with StateSize need Kept, because they have no
	// snapshot files. It must not write to dir. The machines of DiskKinds do not need it.
	Kept func(dir string, cluster wire.ClusterID) ([]Kept, error)
	// FreeSpace, if set, returns the free bytes in the archive's directory. Save then checks that
	// the archive fits before it begins to write. It assumes that the temporary files of keyspaces
	// are on that disk too. For this check it may call NewMachine a second time for a group.
	FreeSpace func(dir string) (int64, error)
	// AcceptLoss allows groups that are Uncertain or Incomplete. AcceptEmpty allows groups that are
	// Missing, and marks the archive as partial if there is one.
	AcceptLoss, AcceptEmpty bool
	// CommittedOnly leaves out the entries that no directory knows to be committed. That can lose
	// acknowledged writes, because a node stores its commit index only some time after the commit.
	CommittedOnly bool
	// Version is the version of the calling program, which is recorded in the archive. It may
	// be empty.
	Version string
	// Progress, if set, is called after each group is written.
	Progress func(Group)
}

// The errors with which Save refuses to write an archive.
var (
	// ErrLoss says that a group is Uncertain or Incomplete. Supply more directories, or set
	// Config.AcceptLoss.
	ErrLoss = errors.New("acknowledged writes may be missing")
	// ErrEmpty says that a group is Missing. If its machine is Durable, set Config.DiskKinds or
	// Config.Kept first: a large state on disk is only in the machine's files. Otherwise supply
	// more directories, or set Config.AcceptEmpty, which goes on without the group.
	ErrEmpty = errors.New("some groups have no usable replica")
	// ErrMismatch says that the directories are of different clusters, or disagree on a
	// committed entry.
	ErrMismatch = errors.New("the directories do not belong together")
)

// Verdict says how much of a group the directories hold.
type Verdict string

// The values of Verdict, best first.
const (
	// Complete says that the state has every acknowledged write: the logs of a majority of the
	// voters were read, and none is known to be an outdated copy of its node's log.
	Complete Verdict = "complete"
	// Uncertain says that the state may lack writes after Group.Committed.
	Uncertain Verdict = "uncertain"
	// Incomplete says that the state certainly lacks something: either the committed entries after
	// Group.Index up to Group.Committed, or the parts that Group.Damaged refers to. It may lack
	// later entries too.
	Incomplete Verdict = "incomplete"
	// Missing says that no directory has a usable replica. The archive shows the group as deleted.
	// A group to which keys are routed cannot be deleted, and is saved with an empty state.
	Missing Verdict = "missing"
)

// Group describes what Save has found of one group.
type Group struct {
	ID      flotilla.GroupID `json:"id"`
	Verdict Verdict          `json:"verdict"`
	// Index is the last entry in the saved state. Committed is the last entry known to be
	// committed.
	Index     flotilla.Index `json:"index"`
	Committed flotilla.Index `json:"committed"`
	// From is the directory that supplied the entry at Index. Written is the modification time of
	// the log or snapshot there, so the state has no write from after that time. If that replica
	// lagged, some earlier writes are missing too.
	From    string    `json:"from"`
	Written time.Time `json:"written,omitzero"`
	// Voters are the group's last known voters. Absent are the voters for which no intact log
	// was given.
	Voters []flotilla.NodeID `json:"voters"`
	Absent []flotilla.NodeID `json:"absent"`
	// Keyspace is the group's name, if it is a keyspace.
	Keyspace string `json:"keyspace,omitempty"`
	// Damaged says that some parts of the state were not intact in any directory. LostKeys are the
	// keys that were lost with those parts. The last entries of the log were applied afterwards,
	// and may have written some of them again. Report.Notes has further details.
	Damaged  bool     `json:"damaged,omitempty"`
	LostKeys [][]byte `json:"lost_keys,omitempty"`
}

// Report is what Save found.
type Report struct {
	Cluster string
	// Nodes are those whose directories were read, in the order of Config.Dirs. The node of a
	// directory without a catalog may be unknown, and is then 0.
	Nodes []flotilla.NodeID
	// Groups is sorted by id and begins with group 0, the catalog.
	Groups []Group
	// Notes name what was left out, and the damage that Save has met. There may be more damage,
	// because Save does not read the states that it does not need.
	Notes []string
	// Unreadable says that some data was skipped because a disk failed to read it, even after
	// retries. The failure may be transient, so running Save again may lose less.
	Unreadable bool
	// Bytes and Sum are the archive's length and checksum; zero if none was written.
	Bytes uint64
	Sum   [32]byte
}

func (r *Report) has(v Verdict) bool {
	return slices.ContainsFunc(r.Groups, func(g Group) bool { return g.Verdict == v })
}

// Save reads the directories and writes the archive, whole or not at all.
//
// If it refuses with ErrLoss, ErrEmpty or both, the Report still lists all groups. Its other errors
// are ErrMismatch, flotilla.ErrMachineVersion, a *flotilla.ConfigError, catalog.ErrInUse if a node
// is still running, fs.ErrExist if the archive exists, and any error of a machine or a disk.
func Save(ctx context.Context, cfg Config) (Report, error) {
	if len(cfg.Dirs) == 0 || cfg.Archive == "" || (cfg.NewMachine == nil && len(cfg.DiskKinds) == 0) {
		return Report{}, &flotilla.ConfigError{Text: "salvage needs Dirs, Archive and NewMachine"}
	}
	j := &job{cfg: cfg}
	defer j.close()
	for _, step := range []func(context.Context) error{
		j.open, j.findHistories, j.checkAccepted, j.checkSpace, j.write,
	} {
		if err := step(ctx); err != nil {
			return j.report, err
		}
	}
	return j.report, nil
}

// job is one run of Save.
type job struct {
	cfg        Config
	dirs       []*directory
	diskStates map[wire.GroupID][]diskState
	catalog    *catalog.View // the catalog as it goes into the archive
	histories  []*history    // in the order of report.Groups
	report     Report
	// identity has the cluster's id and name, unless no catalog has them. given is Config.Catalog,
	// if the directories need it and may be of its cluster.
	identity catalog.Identity
	given    *catalog.View
	// unnamed are the keyspaces that were added to the catalog. emptyKV is the group that was added
	// to it in place of those of kv, or 0. That group has no history.
	unnamed []wire.GroupID
	emptyKV wire.GroupID
	// omitOriginNotes leaves out the notes that say only where an intact state was found.
	omitOriginNotes bool
}

func (j *job) addNote(format string, args ...any) {
	j.report.Notes = append(j.report.Notes, fmt.Sprintf(format, args...))
}

// findHistories finds the longest history of group 0 that the directories support, and rebuilds the
// catalog from it. A history is a starting state and the log entries that follow it. findHistories
// then finds the history of each group in that catalog, and gives the group a Verdict.
func (j *job) findHistories(ctx context.Context) error {
	meta, err := j.findCatalog(ctx)
	if err != nil {
		return fmt.Errorf("group 0: %w", err)
	}
	j.requireNewestMachine()
	if err := j.checkMachineVersion(); err != nil {
		return err
	}
	// Only the catalog tells whose directory one without a catalog is.
	j.findReverted()

	for g := range j.catalog.Live() {
		if j.emptyKV != 0 && g.ID == j.emptyKV {
			continue
		}
		h := meta
		if g.ID != wire.MetadataGroup {
			if err := j.addMachineDirectories(ctx, g); err != nil {
				return fmt.Errorf("group %d: %w", g.ID, err)
			}
			h, err = j.findHistory(ctx, g.ID)
			if err != nil {
				return fmt.Errorf("group %d: %w", g.ID, err)
			}
		}
		found, err := h.classify(ctx, g, &j.catalog.Topology)
		if err != nil {
			return fmt.Errorf("group %d: %w", g.ID, err)
		}
		j.histories = append(j.histories, h)
		j.report.Groups = append(j.report.Groups, found)
	}
	return nil
}

// checkAccepted refuses the losses that the caller has not accepted.
func (j *job) checkAccepted(context.Context) (err error) {
	if !j.cfg.AcceptLoss && (j.report.has(Uncertain) || j.report.has(Incomplete)) {
		err = ErrLoss
	}
	if !j.cfg.AcceptEmpty && j.report.has(Missing) {
		err = errors.Join(err, ErrEmpty)
	}
	return err
}

func (j *job) write(ctx context.Context) error {
	to := saved.Target{Path: j.cfg.Archive, Saved: time.Now(), Program: j.cfg.Version}
	if j.cfg.Replace {
		to.Policy = archive.Replace
	}
	if j.report.has(Missing) || j.emptyKV != 0 {
		to.Program = saved.MarkPartial(to.Program)
	}

	c := j.cluster()
	view := *c.Catalog
	view.Groups = slices.Clone(view.Groups)
	c.Catalog = &view
	var inArchive []Group
	for i, h := range j.histories {
		// Open supplies a group's state to the archive, and is nil for a group that is Missing.
		if g := c.Groups[h.group]; g.Open == nil {
			if !slices.Contains(view.Routing.Shards[:], h.group) {
				// A restore would take an empty state for the group's content.
				view.LeaveOut(h.group)
				continue
			}
			// What an empty state looks like depends on the kind of machine, so take it from a
			// new one.
			g.Open = j.opener(h, g.Position)
		}
		inArchive = append(inArchive, j.report.Groups[i])
	}
	if j.cfg.Progress != nil {
		to.Progress = func(done, _ int) {
			// emptyKV comes last, and is not in the report.
			if done <= len(inArchive) {
				j.cfg.Progress(inArchive[done-1])
			}
		}
	}

	written, err := c.WriteArchive(ctx, to)
	j.report.Bytes, j.report.Sum = written.Bytes, written.Sum
	return err
}
