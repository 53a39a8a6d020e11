package main

import (
	"context"
	"fmt"
	"slices"

	"flotilla/client"
	"flotilla/raft/wire"
)

// confirmForcedRemoval prints the consequences of a forced removal and, unless yes is set, asks for confirmation.
func (c connection) confirmForcedRemoval(ctx context.Context, sh *shell, id wire.NodeID, yes bool) error {
	st, err := c.namedStatus(ctx)
	if err != nil {
		return err
	}
	for _, line := range losses(st, id) {
		fmt.Fprintln(sh.err, line)
	}
	if yes {
		return nil
	}
	return sh.confirm(c.base, fmt.Sprintf("remove node %d by force?", id))
}

// losses returns a line for each group that has a replica on node id, which says what a forced removal of that node costs it.
func losses(st client.Status, id wire.NodeID) (lines []string) {
	for _, g := range st.Groups {
		switch {
		case !holds(g, id):
			continue
		case slices.Contains(g.Voters, id) && 2*reachable(st, g, id) <= len(g.Voters):
			lines = append(lines, fmt.Sprintf("group %s loses its majority and stays without, and what only node %d had is lost", groupLabel(g.ID, g.Keyspace), id))
		default:
			lines = append(lines, fmt.Sprintf("group %s loses its replica on node %d at once, without another in its place", groupLabel(g.ID, g.Keyspace), id))
		}
	}
	return lines
}

// reachable counts the voters of g that are up according to st. It leaves out the node named by except.
func reachable(st client.Status, g client.GroupStatus, except wire.NodeID) (n int) {
	for _, member := range st.Nodes {
		if member.ID != except && slices.Contains(g.Voters, member.ID) && member.State != "down" && member.State != "listed" && member.State != "removed" {
			n++
		}
	}
	return n
}

// drain drains a node. Unless force is set, it refuses if groups would be short of replicas.
func (c connection) drain(ctx context.Context, id wire.NodeID, force bool) error {
	if !force {
		st, err := c.Status(ctx)
		if err == nil {
			err = refuseShortage(st, id)
		}
		if err != nil {
			return err
		}
	}
	return c.DrainNode(ctx, id)
}

// refuseShortage fails if a data group on node id wants more voters than other nodes are up.
func refuseShortage(st client.Status, id wire.NodeID) error {
	others, up := 0, 0
	for _, n := range st.Nodes {
		active := n.State == "up" || n.State == "down"
		switch {
		case n.ID == id && !active:
			return nil // the drain changes nothing, or the cluster refuses it
		case n.ID != id && active:
			others++
			if n.State == "up" {
				up++
			}
		}
	}
	short, wanted := 0, 0
	for _, g := range st.Groups {
		if g.ID != wire.MetadataGroup && slices.Contains(g.WantedVoters, id) && len(g.WantedVoters) > up {
			short, wanted = short+1, max(wanted, len(g.WantedVoters))
		}
	}
	if short == 0 || others == 0 { // without others the cluster refuses, and force would not help
		return nil
	}
	return &exitError{
		exitRefused, "unsafe", fmt.Errorf("draining node %d would leave %d of the groups with %d of %d replicas: nothing was changed", id, short, up, wanted),
		"let another node join or return first, or accept it with --force; a restart needs no drain",
	}
}
