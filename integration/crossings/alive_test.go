//go:build integration

package crossings

import (
	"context"
	"slices"
	"time"

	"flotilla"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/operator/disaster"
)

// The other steps give up only what is gone. This one has an operator who is mistaken, as one is
// who believes a node that is cut off. The operator reaches all nodes, so the command can know
// better, and must change nothing.

// mistake is a command that gives up something which is alive.
type mistake struct {
	name string
	// draw returns the command for an operator at a node, or nil if it has nothing to name.
	draw func(w *crossing, at flotilla.NodeID) command
}

var mistakes = []mistake{
	{"cluster recover", func(w *crossing, at flotilla.NodeID) command {
		gone := slices.Concat(w.takenForDead(at), w.in(down))
		w.note("--gone %s", ops.NodeList(gone))
		request := disaster.Request{Gone: gone, WithoutBackup: w.bucketAway, Timeout: commandTimeout}
		return func(ctx context.Context, c *client.Client) error { return errOf(w.callRecover(ctx, c, request)) }
	}},
	// A node that all others reach learns of its removal, and stops.
	{"member remove --unsafe-force", func(w *crossing, at flotilla.NodeID) command {
		if len(w.in(cutOff)) == 0 {
			return nil
		}
		return callFor((*client.Client).ForceRemoveNode, w.drawNode(w.takenForDead(at)))
	}},
	// To delete what serves is no mistake, if the deletion stops it. It cannot stop what is
	// cut off.
	{"delete --unsafe-force", func(w *crossing, _ flotilla.NodeID) command {
		alive := filtered(w.tenants, func(k *tenant) bool { return k.exists() && w.hasQuorumCutOff(k.group) })
		if len(alive) == 0 || !w.administrable() {
			return nil
		}
		name := oneOf(w, alive...).name
		w.note("%s", name)
		return callFor((*client.Client).ForceDeleteKeyspace, name)
	}},
	{"group delete --unsafe-force", func(w *crossing, _ flotilla.NodeID) command {
		alive := filtered(w.spareGroups(), w.hasQuorumCutOff)
		if len(alive) == 0 || !w.administrable() {
			return nil
		}
		return callFor((*client.Client).ForceDeleteGroup, oneOf(w, alive...))
	}},
	{"switch --source-lost", func(w *crossing, _ flotilla.NodeID) command {
		alive := filtered(w.standbys(), w.mustFollow)
		if len(alive) == 0 {
			return nil
		}
		request := ops.SwitchRequest{Keyspace: oneOf(w, alive...).name, SourceLost: true, IgnoreWriters: true}
		w.note("%s", request.Keyspace)
		return func(ctx context.Context, c *client.Client) error { return switchLink(ctx, c, request) }
	}},
}

var mistakeSteps = []crossingStep{{"give up what is alive", nil, func(w *crossing, _ *tenant) int {
	return weightIf(len(w.in(up, cutOff)) > 1, 3+weightIf(len(w.in(cutOff)) > 0, 30))
}, (*crossing).giveUpAlive}}

// giveUpAlive makes each mistake that can be made, each from a seat of its own.
func (w *crossing) giveUpAlive(*tenant) {
	for _, m := range mistakes {
		from := w.drawSeat(w.random)
		from.confined = false
		c := m.draw(w, from.node)
		if c == nil {
			continue
		}

		w.note("[%s %v]", m.name, from)
		before := w.footprint()
		operator, err := w.dialAt(from)
		if err == nil { // a node that has long been cut off refuses all clients
			err = c(w.within(commandTimeout), operator)
			_ = operator.Close()
		}
		w.checkIsNoBug(err)
		time.Sleep(applyDelay)
		w.checkUnchanged(before, err)
	}
}

// takenForDead returns nodes that run, and that an operator at a node takes for dead: the other
// side of a partition, or else any others.
func (w *crossing) takenForDead(at flotilla.NodeID) []flotilla.NodeID {
	others := filtered(w.in(up, cutOff), func(id flotilla.NodeID) bool { return id != at })
	if apart := filtered(others, func(id flotilla.NodeID) bool { return w.nodes[id] != w.nodes[at] }); len(apart) > 0 {
		return apart
	}
	return someOf(w, 1+w.random.IntN(len(others)), others)
}

// hasQuorumCutOff reports whether a group has a leader among the nodes that are cut off.
func (w *crossing) hasQuorumCutOff(group flotilla.GroupID) bool {
	return !w.hasQuorum(group) && slices.ContainsFunc(w.in(cutOff), func(id flotilla.NodeID) bool {
		r, _ := w.cluster.Node(id).Host.Replica(group)
		return r.Leader == id
	})
}
