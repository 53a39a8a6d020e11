package salvage

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync"

	"flotilla/internal/recovery/saved"
	"flotilla/raft/wire"
)

// Open examines the data directories of a lost cluster as Save does, but writes no archive. It is
// for flotilla's own restore, which compares the groups with other sources. Of cfg it uses Dirs,
// NewMachine and Kept.
//
// A job does the work in three steps. It opens the directories, finds those that are outdated
// copies (reverted), and traces a history for each group. A history is a saved state and the log
// entries to apply to it, which may come from different directories. Each group also gets a
// verdict, which says whether its history has all acknowledged writes. This file converts those
// results to the types of package saved.
func Open(ctx context.Context, cfg Config) (*saved.Cluster, error) {
	j := &job{cfg: cfg, terse: true}
	for _, step := range []func(context.Context) error{j.open, j.findReverted, j.traceGroups} {
		if err := step(ctx); err != nil {
			j.close()
			return nil, err
		}
	}

	return j.cluster(), nil
}

// cluster returns what the job has found.
func (j *job) cluster() *saved.Cluster {
	c := &saved.Cluster{
		ID:      j.dirs[0].view.Identity.ClusterID,
		Name:    j.report.Cluster,
		Catalog: j.catalog,
		Epoch:   j.catalog.Epoch,
		Groups:  map[wire.GroupID]*saved.Group{},
		Notes:   j.report.Notes,
		Close:   sync.OnceFunc(j.close),
	}
	for i, h := range j.histories {
		c.Groups[h.group] = j.describe(h, &j.report.Groups[i])
	}
	return c
}

// describe turns the verdict on a group into a saved.Group, which says in words what the group may
// lack, and can write its state.
func (j *job) describe(h *history, found *Group) *saved.Group {
	g := &saved.Group{
		Position: saved.Position{Index: h.index, Term: h.term, Committed: found.Committed},
		From:     h.from,
		Damaged:  found.Damaged,
	}
	if g.From == "" {
		g.From = j.dirs[0].path
	}

	switch {
	case found.Verdict == Missing:
		g.Fault = "no directory has a usable replica"
		return g
	case found.Verdict == Complete:
		g.Committed = g.Index // a new leader would commit the end of the log
	case len(found.Absent) > 0:
		// The logs of these voters were not given or are not intact, and may have had later writes.
		absent := strings.Trim(fmt.Sprint(found.Absent), "[]") // as in "2 3"
		g.Lacks = "writes that reached only node " + strings.ReplaceAll(absent, " ", " or ")
	default:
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
