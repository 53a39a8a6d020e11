//go:build integration && !race

package raft

import (
	"flag"
	"fmt"
	"hash/maphash"
	"strings"
	"testing"

	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

var deeper = flag.Int("deeper", 0, "so many steps more in TestEveryStateOfARebuiltReplica; each is about five times the work")

// exploreBounds limits the size of an exploration.
type exploreBounds struct {
	steps   int
	terms   wire.Term
	entries wire.Index
	// cuts is how many exchanges of messages may be cut short, restarts how many nodes may restart
	// from their disks.
	cuts, restarts int
}

// exploreStep is one step of the cluster. It returns false if there is nothing to do.
type exploreStep struct {
	name func() string
	do   func(*exploredCluster) bool
}

// possibleSteps returns the steps that may be taken in w. What a leader appends is always sent to
// some follower at once, because it has no effect before that.
func (bounds *exploreBounds) possibleSteps(w *exploredCluster) (list []exploreStep) {
	add := func(do func(*exploredCluster) bool, format string, args ...any) {
		list = append(list, exploreStep{func() string { return fmt.Sprintf(format, args...) }, do})
	}
	for _, a := range initialMembership.Voters {
		if !w.alive(a) {
			continue
		}
		c := w.nodes[a].core
		for _, b := range initialMembership.Voters {
			if a == b || !w.alive(b) {
				continue
			}
			for _, maxMessages := range bounds.lengths(w) {
				if c.term < bounds.terms && c.membership.IsVoter(a) && (a != 3 || w.campaigned) {
					add(
						func(w *exploredCluster) bool { return w.elect(a, b, maxMessages) },
						"%d campaigns, and talks with %d%s",
						a,
						b,
						upTo(maxMessages),
					)
				}
				if c.role == Leader && c.lead.follower(b) != nil {
					bounds.leaderSteps(w, a, b, maxMessages, add)
				}
			}
		}

		if c.role == Leader && c.soleVoter() {
			add(
				func(w *exploredCluster) bool { return w.change(a, wire.ChangeAddLearner, rebuiltNode) },
				"%d adds %d",
				a,
				rebuiltNode,
			)
		}
		if w.restarts < bounds.restarts {
			add(func(w *exploredCluster) bool { return w.restart(a) }, "%d starts again", a)
		}
	}

	if w.diskLost {
		add((*exploredCluster).rebuild, "%d comes back", rebuiltNode)
	}
	return list
}

// lengths returns how many messages of an exchange may arrive; -1 is all.
func (bounds *exploreBounds) lengths(w *exploredCluster) []int {
	if w.cuts < bounds.cuts {
		return []int{-1, 1, 2, 3, 4, 5}
	}
	return []int{-1}
}

func upTo(maxMessages int) string {
	if maxMessages < 0 {
		return ""
	}
	return fmt.Sprintf(" for %d messages", maxMessages)
}

// leaderSteps adds the steps of leader a with its follower b.
func (bounds *exploreBounds) leaderSteps(
	w *exploredCluster,
	a, b wire.NodeID,
	maxMessages int,
	add func(func(*exploredCluster) bool, string, ...any),
) {
	c := w.nodes[a].core
	add(func(w *exploredCluster) bool { return w.lead(a, b, maxMessages) }, "%d talks with its follower %d%s",
		a, b, upTo(maxMessages))
	if maxMessages < 0 && c.commit < wire.Index(len(w.committed)) && c.commit >= c.lead.termStart {
		add(func(w *exploredCluster) bool { return w.read(a, b) }, "%d is asked for a read, and talks with %d", a, b)
		if w.nodes[b].core.leader == a {
			add(func(w *exploredCluster) bool { return w.read(b, a) }, "%d is asked for a read, and talks with %d",
				b, a)
		}
	}
	if c.log.last() == bounds.entries {
		return
	}

	add(
		func(w *exploredCluster) bool { return w.propose(a) && w.lead(a, b, maxMessages) },
		"%d accepts a write, and talks with %d%s",
		a,
		b,
		upTo(maxMessages),
	)
	if c.whyChangeMustWait() != "" {
		return
	}

	change := func(kind wire.ChangeKind, verb string, n wire.NodeID) {
		add(
			func(w *exploredCluster) bool { return w.change(a, kind, n) && w.lead(a, b, maxMessages) },
			"%d %s %d, and talks with %d%s",
			a,
			verb,
			n,
			b,
			upTo(maxMessages),
		)
	}
	for _, n := range c.membership.Voters {
		change(wire.ChangeRemove, "removes", n)
	}

	if c.membership.IsLearner(rebuiltNode) {
		change(wire.ChangePromote, "promotes", rebuiltNode)
	}
	if !c.membership.Contains(rebuiltNode) {
		change(wire.ChangeAddLearner, "adds", rebuiltNode)
	}
}

// elect has a campaign, and delivers its requests to b.
func (w *exploredCluster) elect(a, b wire.NodeID, maxMessages int) bool {
	w.forgetLeader(a)
	w.forgetLeader(b)
	w.campaigned = w.campaigned || a == 2
	w.nodes[a].core.Campaign()
	w.settle(a)
	if w.nodes[a].core.role == Follower {
		return false
	}
	w.addExchange(a, b, maxMessages)
	return true
}

// lead has a leader send b what it lacks.
func (w *exploredCluster) lead(a, b wire.NodeID, maxMessages int) bool {
	c := w.nodes[a].core
	if c.role != Leader || c.lead.follower(b) == nil || !w.alive(b) {
		return false
	}
	c.Unreachable(b)
	c.Tick()
	w.settle(a)
	w.addExchange(a, b, maxMessages)
	return true
}

// read begins a read at a that has to see all that is committed, and has a talk with b.
func (w *exploredCluster) read(a, b wire.NodeID) bool {
	c := w.nodes[a].core
	c.ReadIndex(uint64(len(w.committed)))
	w.settle(a)
	w.addExchange(a, b, -1)
	return true
}

func (w *exploredCluster) addExchange(a, b wire.NodeID, maxMessages int) {
	if maxMessages >= 0 {
		w.cuts++
	}
	w.exchange(a, b, maxMessages)
	for _, n := range w.nodes {
		n.out = nil
	}
}

func (w *exploredCluster) propose(a wire.NodeID) bool {
	_, _, err := w.nodes[a].core.Propose([]byte{byte(a)})
	w.settle(a)
	w.nodes[a].out = nil
	return err == nil
}

// change has a propose a change. Node rebuiltNode is added only after its disk is gone (catalog,
// Group.Left). The time of that loss does not matter, because a paused node loses nothing.
func (w *exploredCluster) change(a wire.NodeID, kind wire.ChangeKind, n wire.NodeID) bool {
	if kind == wire.ChangeAddLearner && (a == n || !w.loseDisk() && !w.diskLost) {
		return false
	}
	err := w.nodes[a].proposeChange(kind, n)
	w.settle(a)
	w.nodes[a].out = nil
	return err == nil
}

func (w *exploredCluster) restart(n wire.NodeID) bool {
	w.restarts++
	b := w.nodes[n]
	cfg := Config{Membership: b.cfg.Membership, HardState: b.hard, Since: b.cfg.Since, Applied: b.cfg.Membership.Index}
	w.open(n, b.disk, cfg)
	w.nodes[n].out = nil
	return true
}

func (w *exploredCluster) loseDisk() bool {
	if w.diskLost || w.losses > 0 {
		return false
	}
	w.diskLost = true
	w.losses++
	w.nodes[rebuiltNode].out = nil
	return true
}

// rebuild rebuilds the replica, once the committed log has made it a member again.
func (w *exploredCluster) rebuild() bool {
	var since wire.Index
	for _, e := range w.committed {
		if e.Kind != wire.EntryChange {
			continue
		}
		set := wire.ReadChangeSet(wire.NewReader(e.Data))
		switch ch := set.Changes[0]; {
		case ch.Node != rebuiltNode:
		case ch.Kind == wire.ChangeAddLearner:
			since = e.Index
		case ch.Kind == wire.ChangeRemove:
			since = 0
		}
	}

	if !w.diskLost || since == 0 {
		return false
	}
	w.diskLost, w.since = false, since
	w.open(rebuiltNode, newMemoryLog(), Config{Membership: initialMembership, Since: since})
	w.nodes[rebuiltNode].out = nil
	return true
}

// exploreOrigin records how a state was first reached.
type exploreOrigin struct {
	from *exploreOrigin
	step string
}

func (a *exploreOrigin) path() string {
	var steps []string
	for ; a.from != nil; a = a.from {
		steps = append([]string{a.step}, steps...)
	}
	return strings.Join(steps, "\n  ")
}

// explore visits every state within the bounds that is reachable from start, breadth first, until
// an invariant is violated.
func (bounds *exploreBounds) explore(start *exploredCluster) (states int, violation string) {
	type visit struct {
		w    *exploredCluster
		path *exploreOrigin
	}
	seed := maphash.MakeSeed()
	seen := map[uint64]bool{maphash.Bytes(seed, start.key()): true}
	level := []visit{{start, &exploreOrigin{}}}
	for range bounds.steps {
		var next []visit
		for _, v := range level {
			for _, s := range bounds.possibleSteps(v.w) {
				w := v.w.clone()
				if !s.do(w) {
					continue
				}
				path := &exploreOrigin{from: v.path}
				if w.violation != "" {
					path.step = s.name()
					return len(seen), w.violation + ", after:\n  " + path.path()
				}
				if k := maphash.Bytes(seed, w.key()); !seen[k] {
					seen[k] = true
					path.step = s.name()
					next = append(next, visit{w, path})
				}
			}
		}
		level = next
	}
	return len(seen), ""
}

// exploreStarts returns states in which node 3 was paused while node 2 removed 3 and 1, and added
// 1 again.
func exploreStarts(t *testing.T) map[string]*exploredCluster {
	starts := map[string]*exploredCluster{}
	for name, maxMessages := range map[string]int{
		"3 has ruled": -1, "3 has just been elected": 4, "3 has a vote on its way": 3, "3 has just campaigned": 0,
	} {
		w := newExploredCluster(t)
		ok := w.elect(3, 1, maxMessages) && (maxMessages >= 0 || w.lead(3, 2, -1))
		for w.nodes[2].core.role != Leader && ok {
			ok = w.elect(2, 1, -1)
		}
		ok = ok && w.change(2, wire.ChangeRemove, 3) && w.lead(2, 1, -1) &&
			w.change(2, wire.ChangeRemove, 1) && w.lead(2, 1, -1) && w.change(2, wire.ChangeAddLearner, 1) &&
			w.rebuild()
		if !ok || w.violation != "" {
			t.Fatalf("%s: %v %s", name, ok, w.violation)
		}
		w.cuts, w.campaigned = 0, true
		starts[name] = w
	}
	return starts
}

// Whatever happens within the bounds, no two nodes commit different entries, no term has two
// leaders, and no stale read is confirmed.
func TestEveryStateOfARebuiltReplica(t *testing.T) {
	steps := func(n int) int {
		if testenv.Quick() {
			n--
		}
		return n + *deeper
	}
	for name, bounds := range map[string]exploreBounds{
		"whole conversations": {steps: steps(6), terms: 3, entries: 5},
		"one is cut off":      {steps: steps(3), terms: 3, entries: 5, cuts: 1},
		"one node restarts":   {steps: steps(4), terms: 3, entries: 5, restarts: 1},
	} {
		t.Run(name, func(t *testing.T) { bounds.check(t, newExploredCluster(t)) })
	}

	for name, start := range exploreStarts(t) {
		bounds := exploreBounds{steps: steps(3), terms: 4, entries: 8, cuts: 1, restarts: 1}
		t.Run(name, func(t *testing.T) { bounds.check(t, start) })
	}
}

func (bounds *exploreBounds) check(t *testing.T, start *exploredCluster) {
	states, violation := bounds.explore(start)
	if violation != "" {
		t.Error(violation)
	}
	if states < 50 {
		t.Errorf("%d states only: the exploration makes no progress", states)
	}
	t.Logf("%d worlds", states)
}
