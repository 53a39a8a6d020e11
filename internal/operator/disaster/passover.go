package disaster

import (
	"context"
	"fmt"
	"slices"

	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

// This file tells the operator which replicas the recovery passes over, and has the nodes set them
// aside in one folder each (internal/host/recovery/DESIGN.md#passed-over-replicas).

// maxNamed bounds the groups that a note names.
const maxNamed = 5

// howToGetThem ends a note on replicas that are set aside.
const howToGetThem = "afterwards, `flotilla status` prints the two commands that bring them back as a keyspace " +
	"of their own: `flotilla aside save` and `flotilla keyspace restore --as`"

// passedOverNotes says which nodes have more than the recovery takes, or may have.
func (r *run) passedOverNotes() (notes []string) {
	if nodes, groups := r.passedOver(func(g *ops.GroupRecovery) []wire.NodeID { return g.LaterAt }); groups != "" {
		has := "has"
		if len(nodes) > 1 {
			has = "have"
		}
		notes = append(notes, fmt.Sprintf("%s %s later writes to %s than the recovery can take, and those are set aside; %s",
			ops.NodePhrase(nodes), has, groups, howToGetThem))
	}
	others := func(g *ops.GroupRecovery) []wire.NodeID {
		return slices.DeleteFunc(slices.Clone(g.SetAsideAt), func(n wire.NodeID) bool {
			return slices.Contains(g.LaterAt, n)
		})
	}
	if nodes, groups := r.passedOver(others); groups != "" {
		notes = append(notes, fmt.Sprintf("files of %s at %s are not used, and are set aside: see `flotilla aside list`",
			groups, ops.NodePhrase(nodes)))
	}
	return notes
}

// passedOver returns the nodes that nodesOf gives for any group, and the names of those groups.
func (r *run) passedOver(nodesOf func(*ops.GroupRecovery) []wire.NodeID) (nodes []wire.NodeID, groups string) {
	var names []string
	for i := range r.Groups {
		if at := nodesOf(&r.Groups[i]); len(at) > 0 {
			nodes = append(nodes, at...)
			names = append(names, r.Groups[i].Name())
		}
	}
	if len(names) == 0 {
		return nil, ""
	}
	return sortedSet(nodes), listGroups(names)
}

// keepPassedOver has the nodes set aside all that the plan passes over.
func (r *run) keepPassedOver(ctx context.Context) {
	var q ops.LostGroups
	for _, g := range r.Groups {
		switch {
		case g.Done || len(g.SetAsideAt) == 0:
		case g.From == ops.FromSurvivor:
			q.KeepInPlace = append(q.KeepInPlace, g.Group)
		case g.Problem == "" || g.Source == wire.NoNode:
			// Without a source, the operator is advised to restore or to give up the group. So its
			// files are set aside even though the recovery leaves it alone.
			q.KeepReplaced = append(q.KeepReplaced, g.Group)
		}
	}
	if len(q.KeepInPlace)+len(q.KeepReplaced) == 0 {
		return
	}

	reply, err := call(ctx, r, ops.RecoverGroups, q)
	failures := map[wire.GroupID]string{}
	for _, g := range reply.Groups {
		failures[g.Group] = g.Problem
	}
	if err != nil {
		for _, id := range q.KeepReplaced {
			failures[id] = fmt.Sprintf("%v; repeat the command", err)
		}
	}
	r.reportUnkept(failures)
}

// reportUnkept takes back what the plan has said about the groups that the recovery leaves alone,
// and whose files are not set aside after all. The other groups need no report, because the nodes
// try again before they act on one.
func (r *run) reportUnkept(failures map[wire.GroupID]string) {
	planned := r.passedOverNotes()
	for i := range r.Groups {
		g := &r.Groups[i]
		if why, failed := failures[g.Group]; failed && g.Problem != "" {
			g.Problem = "its files may be the last copy, so neither delete nor replace it yet: " + why
			g.SetAsideAt, g.LaterAt = nil, nil
		}
	}

	actual := r.passedOverNotes()
	for _, note := range planned {
		at := slices.Index(r.Notes, note)
		if at < 0 || slices.Contains(actual, note) {
			continue
		}
		r.Notes = slices.Delete(r.Notes, at, at+1)
		if at < r.failureNote {
			r.failureNote--
		}
	}
	r.note(actual...)
}
