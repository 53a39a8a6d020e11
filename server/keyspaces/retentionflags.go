package keyspaces

import (
	"context"
	"maps"
	"slices"
	"time"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/admin/tenant/retention"
	"flotilla/internal/util/phrase"
)

// This file warns the operator if the nodes were started with different flags for automatic
// compaction.
//
// The retention says how much history automatic compaction keeps. A keyspace takes it from its own
// settings, or else from the cluster's, or else from the flags of the node that leads it. If the
// nodes' flags differ, such a keyspace's retention changes with its leader. So the compactor, which
// runs the compactions on each node, compares the flags. A difference becomes a finding.

// compareFlagsInterval is how often a node whose flags set a retention compares it with the other
// nodes' flags. A node without such a flag need not compare: if any two nodes differ, at least one
// of them has a retention.
const compareFlagsInterval = 15 * time.Second

// serveFlags answers another node's question for the retention in this node's flags.
func (c *compactor) serveFlags(context.Context, flotilla.NodeID, struct{}) (retention.Policy, error) {
	return *c.flagPolicy.Load(), nil
}

// flagsApply reports whether any keyspace takes its retention from the nodes' flags, because
// neither the cluster's settings nor its own have one. A group
// is a keyspace if it has a Name.
func (c *compactor) flagsApply() bool {
	v := c.node.host.View()
	if _, set := retention.Stored(v.ClusterSettings()); set {
		return false
	}
	for g := range v.Live() {
		if _, set := retention.Stored(g.Settings); g.Name != "" && !set {
			return true
		}
	}
	return false
}

// compareFlags asks the nodes for the retention in their flags, and stores a finding if they
// differ. It leaves out the nodes that are down.
func (c *compactor) compareFlags() {
	var flags map[flotilla.NodeID]retention.Policy
	n := c.node
	if c.flagsApply() {
		ctx, cancel := context.WithTimeout(n.ctx, peerTimeout)
		defer cancel()
		flags = flagsService.Gather(ctx, n.host, n.host.Reached(), struct{}{})
	}
	c.flagsDiffer.Store(differenceOf(flags))
}

// differenceOf returns a finding that names the first two nodes that differ, or nil if all agree.
// The text is the same at every node, so status shows it once.
func differenceOf(flags map[flotilla.NodeID]retention.Policy) *protocol.Finding {
	ids := slices.Sorted(maps.Keys(flags))
	for _, id := range ids {
		if first := ids[0]; flags[id] != flags[first] {
			return new(emit.Finding(findings.CompactionDiffers,
				phrase.Of("the nodes differ in --etcd-auto-compaction-retention: a keyspace keeps %s while node %d leads it, and %s while node %d does",
					flags[first].Kept(), first, flags[id].Kept(), id),
				phrase.Next("choose_one", "choose one value with `flotilla cluster set compaction`, which overrides the flags, or start all nodes with the same flags")))
		}
	}
	return nil
}

// findings returns the result of the last comparison, unless a retention has since been set for all
// keyspaces.
func (c *compactor) findings() []protocol.Finding {
	if f := c.flagsDiffer.Load(); f != nil && c.flagsApply() {
		return []protocol.Finding{*f}
	}
	return nil
}
