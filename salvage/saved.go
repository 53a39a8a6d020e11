package salvage

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"

	"flotilla/internal/admin/saved"
	"flotilla/raft/wire"
)

// Open examines the data directories of a lost cluster as Save does, but writes no archive. It
// returns a description of each group that was found. flotilla's own restore uses it to compare the
// directories with other sources, such as a backup. Of cfg, Open uses only Dirs, Catalog,
// Only, NewMachine, DiskKinds, MachineVersion and Kept.
//
// The work has three steps:
//
//  1. Open the directories.
//  2. Find the directories that are outdated copies of a node's data, which are called reverted.
//  3. Find a history for each group. A history is a saved state and the log entries to apply to
//     it, which may come from different directories. Each group also gets a Verdict, which says
//     whether its history has all acknowledged writes.
func Open(ctx context.Context, cfg Config) (*saved.Cluster, error) {
	j := &job{cfg: cfg, omitOriginNotes: true}
	for _, step := range []func(context.Context) error{j.open, j.findHistories} {
		if err := step(ctx); err != nil {
			j.close()
			return nil, err
		}
	}

	return j.cluster(), nil
}

// cluster converts the job's findings to a saved.Cluster.
func (j *job) cluster() *saved.Cluster {
	c := &saved.Cluster{
		ID:      j.clusterID(),
		Name:    j.report.Cluster,
		Catalog: j.catalog,
		Epoch:   j.catalog.Epoch,
		Groups:  map[wire.GroupID]*saved.Group{},
		Notes:   j.report.Notes,
		Close:   sync.OnceFunc(j.close),
	}
	c.Anonymous = j.isAnonymous()
	for i, h := range j.histories {
		c.Groups[h.group] = j.describe(h, &j.report.Groups[i])
	}
	return c
}

// describe returns the saved.Group for the history h. found is the group's entry in the job's
// report. The result says in words which writes the group may lack, and has a function that opens
// its state.
func (j *job) describe(h *history, found *Group) *saved.Group {
	g := &saved.Group{
		Index:     h.index,
		Term:      h.term,
		Committed: found.Committed,
		From:      h.lastDir,
		Damaged:   found.Damaged,
	}
	if slices.Contains(j.unnamed, h.group) {
		g.NewName = found.Keyspace
	}
	// If no directory has supplied anything to the history, name the first directory.
	if g.From == "" {
		g.From = j.dirs[0].path
	}

	switch {
	case found.Verdict == Missing:
		g.Fault = "no directory has a usable replica"
		return g
	case found.Verdict == Complete:
		// The logs of a majority were read, and a new leader would commit all entries of the
		// history. So they count as committed.
		g.Committed = g.Index
	case len(found.Absent) > 0:
		// Absent lists the voters whose logs were not given or are not intact. They may have had
		// later writes.
		absent := strings.Trim(fmt.Sprint(found.Absent), "[]") // as in "2 3"
		g.Lacks = "writes that reached only node " + strings.ReplaceAll(absent, " ", " or ")
	default:
		// No voter's log is absent, and yet the history is not known to be complete. Only the
		// entries that are known to be committed are certain.
		g.Lacks = fmt.Sprintf("writes after entry %d of its log", found.Committed)
	}
	if found.Damaged {
		g.Fault = fmt.Sprintf("parts of it are damaged in every directory, with %d keys; the notes name them",
			len(found.LostKeys))
	}

	g.Open = j.opener(h, g.Position)
	return g
}

// opener returns the function for saved.Group.Open, which yields the state at the end of h. For a
// group without a usable replica, that is the state of a new machine.
func (j *job) opener(h *history, at saved.Position) func(context.Context) (saved.State, error) {
	return func(ctx context.Context) (saved.State, error) {
		entry, _ := j.catalog.FindGroup(h.group)
		return saved.State{
			Position: at,
			Write:    func(w io.Writer) error { return j.writeState(ctx, w, &entry, h) },
		}, nil
	}
}
