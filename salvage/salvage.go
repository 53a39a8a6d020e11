// Package salvage makes an archive from the data directories that are left of a cluster.
// flotilla.Restore takes the archive.
//
// It needs no majority and no network, and never writes to the directories. For each group it
// replays the newest readable snapshot and the best logs into a new state machine. If it cannot
// show that every acknowledged write is there, it writes nothing until the caller accepts the loss.
// A machine that has run without Freeze and Restore can be given them for this, since its whole log
// is there. internal/recovery/clusterrestore/machines.go shows what keyspaces need.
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
	"flotilla/internal/recovery/saved"
	"flotilla/raft/wire"
	"flotilla/snapshotstream/archive"
)

// Config says what Save reads, what it writes and which losses it accepts.
type Config struct {
	// Dirs are data directories of stopped nodes of one cluster, each as its node left it.
	Dirs []string
	// Archive is the file to write. If it exists, Replace must be set.
	Archive string
	Replace bool
	// NewMachine makes an empty Snapshotter for a data group; kind is "" for the default kind. A
	// Durable machine must keep its files in a scratch place, never in a node's. Save uses one
	// machine at a time and closes none.
	NewMachine func(group flotilla.GroupID, kind string) (flotilla.StateMachine, error)
	// Kept, if set, lists the states that Durable machines have left in a directory of the cluster.
	// One is used if it is ahead of what the snapshots and logs give, as when those are damaged.
	// Large keyspaces need it, because they have no snapshot files. It must not write to dir.
	Kept func(dir string, cluster wire.ClusterID) ([]Kept, error)
	// FreeSpace, if set, returns the free bytes in the archive's directory. Save then refuses an
	// archive that does not fit before it begins to write it. It expects the scratch files of
	// keyspaces on that disk too, and may call NewMachine twice for a group.
	FreeSpace func(dir string) (int64, error)
	// AcceptLoss allows groups that are Uncertain or Incomplete. AcceptEmpty allows groups that are
	// Missing.
	AcceptLoss, AcceptEmpty bool
	// CommittedOnly leaves out the entries that no directory knows to be committed. Acknowledged
	// writes can be among them, because a node stores its commit index late.
	CommittedOnly bool
	// Version is the program's, for the archive's manifest. May be empty.
	Version string
	// Progress, if set, is called after each group is written.
	Progress func(Group)
}

// Refusals of Save. Nothing is written after any of them.
var (
	// ErrLoss asks for more directories or Config.AcceptLoss.
	ErrLoss = errors.New("acknowledged writes may be missing")
	// ErrEmpty asks for more directories or Config.AcceptEmpty.
	ErrEmpty = errors.New("some groups have no usable replica")
	// ErrMismatch says that the directories are of different clusters, or disagree on a
	// committed entry.
	ErrMismatch = errors.New("the directories do not belong together")
)

// Verdict says how much of a group the directories hold.
type Verdict string

// The values of Verdict, best first.
const (
	// Complete has every acknowledged write: the logs of a majority of the voters were read, and
	// none is known to be an older copy.
	Complete Verdict = "complete"
	// Uncertain may lack writes after Group.Committed.
	Uncertain Verdict = "uncertain"
	// Incomplete lacks the committed entries after Group.Index up to Group.Committed, and may lack
	// later ones. Or it is Group.Damaged.
	Incomplete Verdict = "incomplete"
	// Missing has no usable replica. The group is saved empty.
	Missing Verdict = "missing"
)

// Group is what was found of one group.
type Group struct {
	ID      flotilla.GroupID `json:"id"`
	Verdict Verdict          `json:"verdict"`
	// Index is the last entry in the saved state. Committed is the last entry known to be
	// committed.
	Index     flotilla.Index `json:"index"`
	Committed flotilla.Index `json:"committed"`
	// From is the directory that supplied the entry at Index. Written is the modification time of
	// the log or snapshot there. Nothing later is in the state. If the replica lagged, earlier
	// writes are missing too.
	From    string    `json:"from"`
	Written time.Time `json:"written,omitzero"`
	// Voters are the group's last known voters. Absent are the voters for which no intact log
	// was given.
	Voters []flotilla.NodeID `json:"voters"`
	Absent []flotilla.NodeID `json:"absent"`
	// Keyspace is the group's name, if it is a keyspace.
	Keyspace string `json:"keyspace,omitempty"`
	// Damaged says that parts of the state were intact in no directory. LostKeys are the keys that
	// it lacked for that reason, before the last entries of the log were applied to it.
	// Report.Notes has the rest.
	Damaged  bool     `json:"damaged,omitempty"`
	LostKeys [][]byte `json:"lost_keys,omitempty"`
}

// Report is what Save found.
type Report struct {
	Cluster string
	// Nodes are those whose directories were read, in the order of Config.Dirs.
	Nodes []flotilla.NodeID
	// Groups is sorted by id and begins with group 0, the catalog.
	Groups []Group
	// Notes name what was left out, and the damage that Save has met. It does not read the states
	// that it does not need.
	Notes []string
	// Unreadable says that a disk has failed a read several times. That may be transient, and
	// another Save may then lose less.
	Unreadable bool
	// Bytes and Sum are the archive's length and checksum; zero if none was written.
	Bytes uint64
	Sum   [32]byte
}

func (r *Report) has(v Verdict) bool {
	return slices.ContainsFunc(r.Groups, func(g Group) bool { return g.Verdict == v })
}

// Save writes the archive, whole or not at all. With ErrLoss and ErrEmpty, which may come joined,
// the Report lists all groups. Other errors: ErrMismatch, *flotilla.ConfigError, catalog.ErrInUse
// for a running node, fs.ErrExist, the machines', the disks'.
func Save(ctx context.Context, cfg Config) (Report, error) {
	if len(cfg.Dirs) == 0 || cfg.Archive == "" || cfg.NewMachine == nil {
		return Report{}, &flotilla.ConfigError{Text: "salvage needs Dirs, Archive and NewMachine"}
	}
	j := &job{cfg: cfg}
	defer j.close()
	for _, step := range []func(context.Context) error{
		j.open, j.findReverted, j.traceGroups, j.checkAccepted, j.checkSpace, j.write,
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
	// terse leaves out the notes that say only where an intact state was found.
	terse bool
}

func (j *job) addNote(format string, args ...any) {
	j.report.Notes = append(j.report.Notes, fmt.Sprintf(format, args...))
}

// traceGroups finds ("traces") the longest history of group 0 that the directories support, and
// rebuilds the catalog from it. It then traces each group in that catalog, and gives it a Verdict.
func (j *job) traceGroups(ctx context.Context) error {
	meta, err := j.trace(ctx, wire.MetadataGroup)
	if err == nil {
		j.catalog, err = j.rebuildCatalog(ctx, meta)
	}
	if err != nil {
		return fmt.Errorf("group 0: %w", err)
	}

	for g := range j.catalog.Live() {
		h := meta
		if g.ID != wire.MetadataGroup {
			h, err = j.trace(ctx, g.ID)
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
	if j.cfg.Progress != nil {
		to.Progress = func(done, _ int) { j.cfg.Progress(j.report.Groups[done-1]) }
	}

	// A missing group may be of any kind, so its own machine must write the empty state.
	c := j.cluster()
	for _, h := range j.histories {
		if g := c.Groups[h.group]; g.Open == nil {
			g.Open = j.opener(h, g.Position)
		}
	}
	written, err := c.WriteArchive(ctx, to)
	j.report.Bytes, j.report.Sum = written.Bytes, written.Sum
	return err
}
