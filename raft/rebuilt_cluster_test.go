package raft

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"
	"unsafe"

	"flotilla/raft/wire"
)

// exploredCluster is a small cluster of real cores in which one node loses its disk, is removed,
// added again and rebuilt. It serves an exhaustive exploration (rebuilt_explore_test.go), the
// counterpart of integration/model/anew.pml. A step is a whole exchange of messages between two
// nodes, or the beginning of one. All other nodes are paused meanwhile, and messages to them
// are lost.
type exploredCluster struct {
	t     testing.TB
	nodes map[wire.NodeID]*testCore
	// delayed are delayed messages, by receiver and sender.
	delayed map[[2]wire.NodeID][]wire.Message
	// diskLost: the disk of rebuiltNode is lost. since is what its replica was made with.
	diskLost bool
	since    wire.Index

	// committed is what was committed anywhere, as it was applied first; leaders records who was
	// elected in each term.
	committed []wire.Entry
	leaders   map[wire.Term]wire.NodeID
	violation string

	losses, cuts, restarts int
	// campaigned says that node 2 has campaigned. Node 3 takes no part before that, because the two
	// are symmetric.
	campaigned bool
}

// rebuiltNode is the node that loses its disk.
const rebuiltNode wire.NodeID = 1

var initialMembership = wire.Membership{Voters: []wire.NodeID{1, 2, 3}}

func newExploredCluster(t testing.TB) *exploredCluster {
	w := &exploredCluster{
		t:       t,
		nodes:   map[wire.NodeID]*testCore{},
		delayed: map[[2]wire.NodeID][]wire.Message{},
		leaders: map[wire.Term]wire.NodeID{},
	}
	for _, n := range initialMembership.Voters {
		w.open(n, newMemoryLog(), Config{Membership: initialMembership})
	}
	return w
}

func (w *exploredCluster) open(n wire.NodeID, disk *memoryLog, cfg Config) {
	// no timeout ever fires; the exploration orders a node to give up
	cfg.Self, cfg.ElectionTicks = n, 1000
	w.nodes[n] = openTestCore(w.t, cfg, disk)
	w.settle(n)
}

// settle takes the output of n, makes its writes durable, and checks it against what the other
// nodes have done.
func (w *exploredCluster) settle(n wire.NodeID) {
	b := w.nodes[n]
	b.sync()
	for i := range b.updates {
		if u := &b.updates[i]; u.SetMembership {
			b.cfg.Membership = u.Membership
		}
	}

	b.updates, b.promotable, b.snapshotNeeds = nil, nil, nil
	for _, e := range b.applied {
		switch at := int(e.Index) - 1; {
		case at >= len(w.committed):
			w.committed = append(slices.Clip(w.committed), e)
		case w.committed[at].Term != e.Term:
			w.violation = fmt.Sprintf("Agreement: node %d applies the entry of term %d at %d, another one has applied that of term %d",
				n, e.Term, e.Index, w.committed[at].Term)
		}
	}

	b.applied = nil
	for _, r := range b.reads {
		if r.Err == nil && r.Index < wire.Index(r.Context) {
			w.violation = fmt.Sprintf("NoStaleRead: node %d confirms a read at %d that began when %d was committed",
				n, r.Index, r.Context)
		}
	}

	b.reads = nil
	if c := b.core; c.role == Leader {
		if other, led := w.leaders[c.term]; led && other != n {
			w.violation = fmt.Sprintf("OneLeaderPerTerm: nodes %d and %d lead term %d", other, n, c.term)
		}
		w.leaders[c.term] = n
	}
}

// alive reports whether node n is there.
func (w *exploredCluster) alive(n wire.NodeID) bool { return n != rebuiltNode || !w.diskLost }

// exchange carries messages between two nodes, the late ones first, until they stop sending or
// maxMessages have arrived. Of those that are left then, the ones between the two are late, the
// others lost.
func (w *exploredCluster) exchange(a, b wire.NodeID, maxMessages int) {
	for {
		var m wire.Message
		for _, link := range [...][2]wire.NodeID{{a, b}, {b, a}} {
			from, to := w.nodes[link[0]], link[1]
			if w.alive(link[0]) {
				for _, m := range from.out {
					if m.To == to {
						w.delayed[link] = append(slices.Clip(w.delayed[link]), m)
					}
				}
				from.out = nil
			}
			if list := w.delayed[link]; m.To == wire.NoNode && len(list) > 0 && w.alive(to) {
				m, w.delayed[link] = list[0], list[1:]
			}
		}

		if m.To == wire.NoNode {
			return
		}
		if maxMessages == 0 {
			link := [2]wire.NodeID{m.From, m.To}
			w.delayed[link] = append([]wire.Message{m}, w.delayed[link]...)
			return
		}

		maxMessages--
		if err := w.nodes[m.To].core.Step(m); err != nil && w.violation == "" {
			w.violation = "Agreement: " + err.Error()
		}
		w.settle(m.To)
	}
}

// forgetLeader makes node n give up its leader, or step down if it leads.
func (w *exploredCluster) forgetLeader(n wire.NodeID) {
	if c := w.nodes[n].core; c.leader != wire.NoNode {
		c.becomeFollower(c.term, wire.NoNode)
		w.settle(n)
	}
	w.nodes[n].out = nil
}

// clone returns an independent copy of the cluster.
func (w *exploredCluster) clone() *exploredCluster {
	n := *w
	n.nodes = map[wire.NodeID]*testCore{}
	n.delayed = map[[2]wire.NodeID][]wire.Message{}
	n.leaders = map[wire.Term]wire.NodeID{}
	n.committed = slices.Clone(w.committed)
	for id, b := range w.nodes {
		n.nodes[id] = b.clone()
	}
	for link, list := range w.delayed {
		if len(list) > 0 {
			n.delayed[link] = slices.Clone(list)
		}
	}
	maps.Copy(n.leaders, w.leaders)
	return &n
}

// clone copies the core with all that it holds.
func (b *testCore) clone() *testCore {
	n, core, disk := *b, *b.core, *b.disk
	unshare(reflect.ValueOf(&core).Elem())
	disk.entries = slices.Clone(disk.entries)
	core.log.reader, core.cfg.Log = &disk, &disk
	n.core, n.disk, n.cfg.Log, n.rd, n.out = &core, &disk, &disk, Ready{}, nil
	return &n
}

// unshare gives the slices in v arrays of their own. Entries are never written twice, and neither
// are bytes: they only lose their spare capacity.
func unshare(v reflect.Value) {
	v = reflect.NewAt(v.Type(), unsafe.Pointer(v.UnsafeAddr())).Elem()
	switch v.Kind() {
	case reflect.Struct:
		for _, field := range v.Fields() {
			switch field.Kind() {
			case reflect.Struct, reflect.Slice:
				unshare(field)
			}
		}
	case reflect.Slice:
		n := v.Len()
		if n == 0 {
			v.SetZero()
			return
		}
		if e := v.Type().Elem(); e == reflect.TypeFor[wire.Entry]() || e.Kind() == reflect.Uint8 {
			v.Set(v.Slice3(0, n, n))
			return
		}
		own := reflect.MakeSlice(v.Type(), n, n)
		reflect.Copy(own, v)
		for i := range n {
			unshare(own.Index(i))
		}
		v.Set(own)
	}
}

// key identifies a state. It is equal for two clusters that differ only in timers and flow control.
func (w *exploredCluster) key() []byte {
	k := make([]byte, 0, 512)
	add := func(numbers ...uint64) {
		for _, n := range numbers {
			k = append(k, byte(n)) // all are small
		}
	}
	bit := map[bool]uint64{true: 1}
	for _, n := range initialMembership.Voters {
		b := w.nodes[n]
		if !w.alive(n) {
			add(0)
			continue
		}

		c := b.core
		add(uint64(c.term), uint64(c.vote), uint64(c.role), uint64(c.leader), uint64(c.commit), uint64(c.verified),
			bit[c.leaderKnowsSince], c.removalCount, uint64(c.membership.Index))
		if c.role == PreCandidate || c.role == Candidate {
			k = fmt.Appendf(k, "%v", c.votes.tally)
		}

		for _, n := range c.lead.removed {
			add(uint64(n))
		}
		for _, r := range c.reads.started {
			add(r.round, uint64(r.index))
		}

		for i := range c.lead.followers {
			f := &c.lead.followers[i]
			add(uint64(f.Node()), uint64(f.Kind()), uint64(f.Match()), f.Round(), f.Life())
		}

		add(uint64(len(b.disk.entries)))
		for i := range b.disk.entries {
			e := &b.disk.entries[i]
			add(uint64(e.Term), uint64(e.Kind), uint64(len(e.Data)))
			k = append(k, e.Data...)
		}
	}

	for _, a := range initialMembership.Voters {
		for _, b := range initialMembership.Voters {
			for _, m := range w.delayed[[2]wire.NodeID{a, b}] {
				add(
					uint64(a),
					uint64(b),
					uint64(m.Type),
					uint64(m.Term),
					uint64(m.Index),
					uint64(m.LogTerm),
					uint64(m.Commit),
					m.Context,
					bit[m.Reject],
					uint64(len(m.Entries)),
				)
			}
		}
	}

	add(
		uint64(w.since),
		uint64(w.losses),
		uint64(w.cuts),
		uint64(w.restarts),
		uint64(len(w.committed)),
		bit[w.campaigned],
	)
	return k
}
