//go:build integration

package crossings

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/testutil/poll"
)

// Only a few milliseconds lie between the seal of a keyspace and the swap, so a moment that is
// drawn from the whole command would seldom fall there. A command that seals therefore gets half of
// its mishaps at the seal, which is an event of its own.

// sealingSteps are the steps whose first command seals the keyspace that has the name.
var sealingSteps = steps(
	"restore a file", "restore from the backup", restoreEarlier, "go back", "set aside",
	"delete", "delete --revoke", "delete --unsafe-force", "delete --revoke --unsafe-force",
)

// sealFault is what a mishap at a seal does.
type sealFault int

const (
	// killsAsked and cutsOffAsked strike the node that the operator has asked, which mostly has
	// made the seal. Group 0 keeps its quorum, if it can spare a node.
	killsAsked sealFault = iota
	cutsOffAsked
	// killsCatalog takes group 0's quorum, so that nobody can finish or lift the seal.
	killsCatalog
	// cutsOffAnother makes a node miss the swap.
	cutsOffAnother
	sealFaults
)

// outlastsSeal is longer than the replicas leave a seal alone.
const outlastsSeal = 8 * time.Second

// sealed returns the group that has a name, if a command that takes the name would seal it.
// Otherwise it returns 0.
func (w *crossing) sealed(name string) flotilla.GroupID {
	group, exists := w.view().Keyspace(name)
	if !exists || !w.hasQuorum(group) {
		return 0
	}
	return group
}

// drawSealMishap draws the details of a fault at the seal of old, for a command that goes to the
// node asked.
func (w *crossing) drawSealMishap(dice *rand.Rand, fault sealFault, old flotilla.GroupID, asked flotilla.NodeID) mishap {
	m := mishap{
		at:    moment{sealOf: old, site: w, delay: time.Duration(dice.IntN(15)) * 100 * time.Microsecond},
		site:  w,
		pause: pick(dice, 0, 2*crossingElection, outlastsSeal),
	}
	if w.nodes[asked] != up {
		asked = pick(dice, w.in(up)...)
	}
	others := filtered(w.in(up), func(id flotilla.NodeID) bool { return id != asked })
	// Healing would also end a partition of the model.
	mayCut := !slices.ContainsFunc(w.sites, (*crossing).partitioned) && len(others) > 0

	switch {
	case fault == killsCatalog:
		m.nodes, m.pause = w.quorumOfCatalog(old, asked), outlastsSeal
	case fault == cutsOffAsked && mayCut:
		m.nodes, m.cutsOff, m.pause = []flotilla.NodeID{asked}, true, max(m.pause, crossingHeartbeat)
	case fault == cutsOffAnother && mayCut:
		m.nodes, m.cutsOff, m.pause = []flotilla.NodeID{pick(dice, others...)}, true, crossingHeartbeat/2
	default:
		m.nodes = []flotilla.NodeID{asked}
	}
	return m
}

// quorumOfCatalog returns as few nodes as group 0 cannot do without. It prefers those that the
// keyspace old can spare, and then the node asked.
func (w *crossing) quorumOfCatalog(old flotilla.GroupID, asked flotilla.NodeID) []flotilla.NodeID {
	_, ofCatalog := w.furthest(0)
	_, ofKeyspace := w.furthest(old)
	cost := func(id flotilla.NodeID) int {
		return weightIf(slices.Contains(ofKeyspace.Members.Voters, id), 2) + weightIf(id != asked, 1)
	}
	running := filtered(ofCatalog.Members.Voters, func(id flotilla.NodeID) bool { return w.nodes[id] == up })
	slices.SortStableFunc(running, func(a, b flotilla.NodeID) int { return cmp.Compare(cost(a), cost(b)) })
	return running[:max(0, len(running)-len(ofCatalog.Members.Voters)/2)]
}

// awaitingSwap returns the nodes that are up and have a sealed replica of a group, which still has
// its name there.
func (w *crossing) awaitingSwap(group flotilla.GroupID) []flotilla.NodeID {
	return filtered(w.in(up), func(id flotilla.NodeID) bool {
		node := w.cluster.Node(id)
		if m := node.Keyspaces.Store().Lookup(group); m == nil || m.Head().Successor == 0 {
			return false
		}
		g, _ := node.Host.View().FindGroup(group)
		return g.Name != "" && g.Until == 0 && !g.Deleted
	})
}

// awaitSeal sleeps until a replica has applied the seal of a group, or until the command has ended.
func (w *crossing) awaitSeal(group flotilla.GroupID, ended <-chan struct{}) {
	// A datagram takes twice as long as this interval.
	poll.Every(500*time.Microsecond).Wait(context.Background(), func() bool {
		return len(w.awaitingSwap(group)) > 0 || isClosed(ended)
	})
}

// checkSealIsReported runs after group 0 has lacked its quorum for outlastsSeal. A node whose
// replica still waits for the swap must say so.
func (w *crossing) checkSealIsReported(group flotilla.GroupID) {
	isSeal := func(f protocol.Finding) bool { return f.Code == findings.KeyspaceSealed.Code }
	for _, id := range w.awaitingSwap(group) {
		w.atSeals[sealWithoutCatalog]++
		w.eventually(time.Second, func() error {
			st, err := w.operatorAt(id).Survey(w.ctx())
			if slices.ContainsFunc(st.Findings, isSeal) || !slices.Contains(w.awaitingSwap(group), id) {
				return nil
			}
			return fmt.Errorf("node %d does not report the seal of group %d (%v)\nfindings: %+v", id, group, err, st.Findings)
		})
	}
}

// sealTally counts what has happened around the seals of all seeds.
type sealTally map[string]int

const (
	mishapAtSeal       = "mishaps between seal and swap"
	sealWithoutCatalog = "seals that group 0 has left waiting"
	answerOfSuccessor  = "answers after a name has moved"
)

// report logs the counts, and fails a run of many seeds in which one of them is zero.
func (c sealTally) report(t *testing.T, seeds uint64) {
	t.Log("seals:", c)
	const enoughSeeds = 300
	if seeds >= enoughSeeds {
		c.require(t, mishapAtSeal, sealWithoutCatalog, answerOfSuccessor)
	}
}

func (c sealTally) require(t *testing.T, all ...string) {
	for _, what := range all {
		if c[what] == 0 {
			t.Errorf("there were no %s, so nothing was judged", what)
		}
	}
}

// The seeds of the gate are too few to draw each fault at a seal.
func TestFaultsBetweenSealAndSwap(t *testing.T) {
	tell(t, []story{{"in turn", oneSite, steps("miss the swap", "kill the node", "cut it off", "kill group 0", "force")}},
		besideSealFault("miss the swap", "restore a file", cutsOffAnother, answerOfSuccessor),
		besideSealFault("kill the node", "restore a file", killsAsked, answerOfSuccessor),
		besideSealFault("cut it off", "restore a file", cutsOffAsked, answerOfSuccessor),
		besideSealFault("kill group 0", "restore a file", killsCatalog, answerOfSuccessor, sealWithoutCatalog),
		besideSealFault("force", "delete --unsafe-force", killsAsked),
	)
}

// besideSealFault returns a step of a story, which takes the step base with a fault at its seal.
// demanded is what the tally must then have besides that.
func besideSealFault(name, base string, fault sealFault, demanded ...string) crossingStep {
	return crossingStep{name, nil, onTenant(1, nameTaken), func(w *crossing, k *tenant) {
		w.disturbed, w.atSeals = map[string]int{}, sealTally{}
		w.disturbsNext, w.sealsNext, w.faultAtSeal = true, k.group, fault
		w.stepCalled(base, crossingSteps()).do(w, k)
		w.atSeals.require(w.t, append(demanded, mishapAtSeal)...)
		w.disturbed = nil
	}}
}
