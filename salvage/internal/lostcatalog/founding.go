// Package lostcatalog finds out what a data directory holds whose catalog is damaged or missing.
//
// The catalog is the state of group 0, so that group's log can rebuild it. But the log's commands
// apply to the state with which the cluster was founded, and only the catalog had that. Founding
// works it out from the logs. If that fails too, Blank gives a catalog to which the keyspaces can
// be added under new names.
//
// # Files
//
//	founding.go  the catalog with which the cluster was founded
//	groups.go    which groups are keyspaces, and a catalog that is made up for them
package lostcatalog

import (
	"crypto/x509"
	"fmt"
	"maps"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/host/bootstrap"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

const (
	// batchBytes bounds the entries of one read.
	batchBytes = 1 << 20
	// usualReplication is assumed if no log shows how many voters a group has.
	usualReplication = 3
)

// Log is the log of a stopped node, as logstore.Reader reads it.
type Log interface {
	Groups() []wire.GroupState
	Entries(id wire.GroupID, dst []wire.Entry, lo, hi wire.Index, maxBytes int) ([]wire.Entry, error)
}

// Founding returns the catalog with which the cluster was founded, so that group 0's log applies
// to it. generation identifies the directory, and may be 0. keyspaces are the groups that are known
// to be keyspaces. The result is nil unless the log of group 0 is intact from its first entry on.
//
// The log does not say with how many data groups the cluster began, and the id of every later group
// depends on that. So Founding tries each number, and takes the one with which the fewest things
// contradict each other. If two are equally good, the result is nil too, because a wrong number
// would give a keyspace another tenant's name.
func Founding(log Log, generation wire.Generation, keyspaces []wire.GroupID) *catalog.View {
	e := evidence{logs: log.Groups(), generation: generation, keyspaces: keyspaces}
	if !e.readCommands(log) {
		return nil
	}
	founders := e.founders()
	if len(founders) == 0 {
		return nil
	}

	var best *catalog.View
	fewest, tie := 0, false
	least, most := e.groupRange(len(founders))
	for groups := least; groups <= most; groups++ {
		candidate := founded(founders, groups, e.replication(len(founders)))
		switch n, possible := e.contradictions(candidate); {
		case !possible:
		case best == nil || n < fewest:
			best, fewest, tie = candidate, n, false
		case n == fewest:
			tie = true
		}
	}
	if tie {
		return nil
	}
	return best
}

// evidence is what a directory says about the founding of its cluster.
type evidence struct {
	logs       []wire.GroupState // sorted by group, so that of group 0 is first
	generation wire.Generation
	keyspaces  []wire.GroupID
	// commands are those of group 0's log, and changes the same in decoded form.
	commands []catalog.Command
	changes  []catalog.Change
}

// readCommands reads the whole log of group 0, and reports whether that is possible.
func (e *evidence) readCommands(log Log) bool {
	if len(e.logs) == 0 {
		return false
	}
	meta := e.logs[0]
	if meta.Group != wire.MetadataGroup || meta.Err != nil || meta.First > 1 {
		return false
	}
	for next := wire.Index(1); next <= meta.Last; {
		commands, entries, err := commandsFrom(log, meta, next)
		if err != nil {
			return false
		}
		for _, c := range commands {
			change, err := catalog.ParseChange(c.Data)
			if err != nil {
				return false
			}
			e.commands = append(e.commands, catalog.Command{Index: c.Index, Term: c.Term, Data: c.Data})
			e.changes = append(e.changes, change)
		}
		next += wire.Index(entries)
	}
	return len(e.commands) > 0
}

// commandsFrom reads one batch of the entries of g, from the index first on. It returns their
// commands, and how many entries it has read.
func commandsFrom(log Log, g wire.GroupState, first wire.Index) (commands []multiraft.Command, _ int, _ error) {
	entries, err := log.Entries(g.Group, nil, first, g.Last+1, batchBytes)
	for i := 0; err == nil && i < len(entries); i++ {
		commands, err = multiraft.AppendCommands(commands, &entries[i])
	}
	return commands, len(entries), err
}

// founders returns the nodes that founded the cluster, sorted. They are the first members of group
// 0. If the log no longer has those, they are the nodes that registered without having been added.
func (e *evidence) founders() []wire.NodeID {
	if first := e.logs[0].Membership; first.Index == 0 && len(first.Voters) > 0 {
		return slices.Sorted(slices.Values(first.Members()))
	}
	founders, added := map[wire.NodeID]bool{}, map[wire.NodeID]bool{}
	for _, change := range e.changes {
		switch c := change.(type) {
		case catalog.ListNode:
			added[c.ID] = true
		case catalog.AdmitNode:
			added[c.ID] = true
		case catalog.RegisterNode:
			if !added[c.ID] {
				founders[c.ID] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(founders))
}

// replication returns how many voters the first data groups had. A group whose members have never
// changed shows that, unless every founder was a voter, which any higher number gives too.
func (e *evidence) replication(founders int) int {
	for _, g := range e.logs[1:] {
		voters := len(g.Membership.Voters)
		if g.Membership.Index == 0 && voters > 0 && !slices.Contains(e.keyspaces, g.Group) {
			if voters == founders {
				return max(voters, usualReplication)
			}
			return voters
		}
	}
	return usualReplication
}

// groupRange bounds the number of the first data groups. Their ids begin at 1, and lie below those
// of all keyspaces. They were placed round robin, so each founder has one of the last few.
func (e *evidence) groupRange(founders int) (least, most int) {
	highest := int(min(e.logs[len(e.logs)-1].Group, wire.Shards))
	most = highest + founders
	if len(e.keyspaces) > 0 {
		most = int(min(slices.Min(e.keyspaces)-1, wire.Shards))
	}
	// Each later id was given by a command.
	return max(1, min(highest, most)-len(e.commands)), most
}

// contradictions applies the log to a founding catalog, and counts what speaks against that
// catalog. possible is false if a keyspace would be a group of another kind.
func (e *evidence) contradictions(founding *catalog.View) (n int, possible bool) {
	view, results, err := founding.After(e.commands[len(e.commands)-1].Index, e.commands)
	if err != nil {
		return 0, false
	}
	for _, encoded := range results {
		if r, _ := catalog.ParseResult(encoded); r.Outcome != catalog.Done && r.Outcome != catalog.Unchanged {
			n++
		}
	}
	for _, id := range e.keyspaces {
		if g, found := view.FindGroup(id); found && !g.Deleted && g.Name == "" {
			return 0, false
		}
	}

	here := map[wire.GroupID]bool{}
	for _, stored := range e.logs {
		here[stored.Group] = true
		g, found := view.FindGroup(stored.Group)
		first := stored.Membership
		hasOtherOrigin := first.Index == 0 && len(first.Voters) > 0 && !slices.Equal(first.Voters, g.Origin.Voters)
		if !found || g.Deleted || hasOtherOrigin {
			n++
		}
	}
	self := NodeOf(&view, e.generation)
	for g := range view.Live() {
		if self != wire.NoNode && g.Hosted(self) != here[g.ID] {
			n++
		}
	}
	return n, true
}

// NodeOf returns the node that view has registered with the directory of that generation, or
// wire.NoNode.
func NodeOf(view *catalog.View, generation wire.Generation) wire.NodeID {
	for _, n := range view.Topology.Nodes {
		if generation != 0 && n.Generation == generation {
			return n.ID
		}
	}
	return wire.NoNode
}

// founded returns the catalog of a new cluster.
func founded(founders []wire.NodeID, groups, replication int) *catalog.View {
	// The name and the CA only go into the cluster's id, which is no part of group 0's state.
	plan := bootstrap.Plan{
		Authority:   &x509.Certificate{},
		Nodes:       map[wire.NodeID]string{},
		Groups:      groups,
		Replication: replication,
	}
	for _, id := range founders {
		plan.Nodes[id] = fmt.Sprintf("unknown-%d:0", id) // until the node registers its address
	}
	b := plan.Of(founders[0])
	return &catalog.View{Settings: b.Settings, Topology: b.Topology, Groups: b.Groups, Routing: b.Routing}
}
