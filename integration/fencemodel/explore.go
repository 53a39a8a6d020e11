package fencemodel

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"flotilla/epoch"
	"flotilla/internal/util/assert"
	"flotilla/raft/wire"
)

// World sets the bounds of a model of the epoch fence, and says what can go wrong in it. Explore
// tries every order of steps within these bounds, and checks the Properties in each state.
//
// A node's fence refuses the frames of nodes that have missed a new epoch. Every frame between
// nodes carries a stamp with two epochs of its sender: the highest that it has heard of (Observed),
// and the one that it has applied (Applied). A fence admits a frame only if Observed is at least
// the receiver's applied epoch. It grants "authority", which a forwarded request needs, only if
// Applied is too.
//
// The model has three nodes and the committed log of group 0. A "bump" is the entry with which a
// new leader raises the epoch. Each node has a disk, with its applied index and the epoch at that
// index. It also has a fence in memory.
//
// The model drives the product's own code, which it gets as a Code. But states must be comparable,
// so a state holds each node's fence as a plain stamp. A step calls state.rebuildFence to make a
// real fence from that stamp, works on that fence, and stores its new stamp.
type World struct {
	// Terms limits the number of elections of group 0, Entries the number of its committed entries,
	// and Crashes the number of restarts.
	Terms   wire.Term
	Entries int
	Crashes int
	// Forger adds a fourth party with a valid certificate, which stamps its frames as it likes.
	Forger bool
}

// Properties are what every state is checked against, as in integration/model/fence.pml:
//   - OneHolder: an epoch belongs to one term, and so to one leader.
//   - RisesByOne: the epoch is the number of terms whose leader has committed its own bump.
//   - SavedTogether: a restart finds the epoch that belongs to the applied index.
//   - NeverFalls: a restart never takes back an epoch that the node has shown in a stamp.
//   - NothingStale: a fence refuses a sender that has not observed the receiver's applied epoch.
//   - NoStaleAuthority: a fence grants no authority to a sender that has not applied that epoch.
//   - HealsInOneRoundTrip: a refused node is admitted once it has read one refusal.
//   - CatchesUp: when crashes end, every node applies all entries and may forward to the leader.
//   - Administrable: without a forger, every node may then act for the cluster.
var Properties = []string{
	"OneHolder", "RisesByOne", "SavedTogether", "NeverFalls", "NothingStale", "NoStaleAuthority", "HealsInOneRoundTrip",
	"CatchesUp", "Administrable",
}

// Violation is a property that does not hold, and the steps that lead there.
type Violation struct {
	Property, Detail string
	Steps            []string
}

// Error names the property and the steps, in order.
func (v *Violation) Error() string {
	return fmt.Sprintf("%s: %s, after:\n  %s", v.Property, v.Detail, strings.Join(v.Steps, "\n  "))
}

// walk is one exploration. It is breadth first, so the path to a violation is a shortest one.
// The methods whose names begin with "explore" each copy the present state, change the copy, and
// pass it to addSuccessor.
type walk struct {
	World
	code  *Code
	seen  map[state]arrival
	queue []state
	// current is the present state, whose successors are being explored.
	current state
	// found is the first violation, which ends the walk.
	found *Violation
}

// arrival is how a state was first reached.
type arrival struct {
	from state
	step string
}

// Explore visits every state of w. It returns the number of states, and the first violation, or nil
// if all properties hold.
func (w World) Explore(code Code) (states int, violation *Violation) {
	// The walk begins at the zero state: no leader, an empty log and empty disks.
	x := walk{World: w, code: &code, seen: map[state]arrival{{}: {}}, queue: []state{{}}}
	for len(x.queue) > 0 && x.found == nil {
		x.current, x.queue = x.queue[0], x.queue[1:]
		x.exploreLog()
		for n := range nodes {
			x.exploreApply(n)
			x.exploreRestart(n)
			x.exploreFrames(n)
			x.checkResync(n)
		}
		x.checkCatchUp()
	}
	return len(x.seen), x.found
}

// addSuccessor records s as a successor of the present state. format and args describe the step
// that leads there. The nodes are interchangeable, so it sorts them, which makes equivalent states
// equal.
func (x *walk) addSuccessor(s state, format string, args ...any) {
	s.sort()
	if _, seen := x.seen[s]; !seen {
		x.seen[s] = arrival{from: x.current, step: fmt.Sprintf(format, args...)}
		x.queue = append(x.queue, s)
	}
}

// require records that a property is broken in the present state, unless ok.
func (x *walk) require(property string, ok bool, format string, args ...any) {
	assert.That(slices.Contains(Properties, property), "fencemodel: property %s is not listed", property)
	if ok || x.found != nil {
		return
	}
	x.found = &Violation{Property: property, Detail: fmt.Sprintf(format, args...)}
	// Follow the arrivals back to the zero state, to list the steps that led here.
	for s := x.current; s != (state{}); s = x.seen[s].from {
		x.found.Steps = append([]string{x.seen[s].step}, x.found.Steps...)
	}
}

// exploreLog explores the steps of group 0's log. A new leader is elected, or the leader commits an
// entry. The variable bumpTerm is the term that the entry names:
//   - the present term, for the leader's own bump, perhaps a second time;
//   - an earlier term, for a bump that was delayed;
//   - 0, for any other command.
func (x *walk) exploreLog() {
	if s := x.current; s.term < x.Terms {
		s.term++
		x.addSuccessor(s, "a leader of term %d", s.term)
	}
	hasLeader := x.current.term > 0
	if !hasLeader || x.current.logLen >= x.Entries {
		return
	}
	for bumpTerm := wire.Term(0); bumpTerm <= x.current.term; bumpTerm++ {
		s := x.current
		s.log[s.logLen] = entry{term: s.term, bumpTerm: bumpTerm}
		s.logLen++
		x.addSuccessor(s, "entry %d of term %d with the bump of term %d", s.logLen, s.term, bumpTerm)
	}
}

// These are the values of the argument torn of Code.Save.
const (
	saveCompletes = false
	saveIsTorn    = true // the node crashes at the worst moment of the save
)

// exploreApply lets node n apply its next entry. The node first saves the entry's effect on its
// disk, in a transaction of the catalog, and then raises its fence. It may crash in the
// transaction, or between the two.
func (x *walk) exploreApply(n int) {
	s := x.current
	before := s.nodes[n].disk
	if before.Applied == wire.Index(s.logLen) {
		return
	}

	command := s.nextCommand(n)
	// FenceFirst is a fault that tests plant, to see that the model finds it: the fence is raised
	// before the entry is on disk.
	if x.code.FenceFirst {
		fence := s.rebuildFence(x.code, n)
		fence.Apply(apply(before, command).Epoch)
		s.nodes[n].fence = fence.Stamp()
	}

	after := x.code.Save(before, command, saveCompletes)
	x.checkSavedEpoch(&s, before, after, command.Term)

	// There are three successors: a crash in the transaction, a crash after it, and no crash.
	torn := s
	torn.nodes[n].disk = x.code.Save(before, command, saveIsTorn)
	x.crash(torn, n, "node %v crashes while it saves entry %d", before, command.Index)
	s.nodes[n].disk = after
	x.crash(s, n, "node %v crashes once it has saved entry %d", before, command.Index)
	fence := s.rebuildFence(x.code, n)
	fence.Apply(after.Epoch)
	s.nodes[n].fence = fence.Stamp()
	x.addSuccessor(s, "node %v applies entry %d", before, command.Index)
}

// checkSavedEpoch checks the epoch on a disk that has changed from before to after, by applying an
// entry of the given term from the log of s.
func (x *walk) checkSavedEpoch(s *state, before, after Disk, term wire.Term) {
	want := s.expectedEpoch(after.Applied)
	x.require("RisesByOne", after.Epoch == want, "epoch %d after entry %d, want %d", after.Epoch, after.Applied, want)
	if after.Epoch <= before.Epoch {
		return
	}

	// Find the entry that should have raised the epoch. Its leader is the holder of that epoch.
	raisedAt := wire.Index(1)
	for s.expectedEpoch(raisedAt) < after.Epoch && raisedAt < after.Applied {
		raisedAt++
	}
	holder := s.log[raisedAt-1].term
	x.require("OneHolder", holder == term, "epoch %d belongs to the leaders of terms %d and %d", after.Epoch, holder, term)
}

func (x *walk) exploreRestart(n int) {
	x.crash(x.current, n, "node %v crashes", x.current.nodes[n].disk)
}

// crash adds the successor in which node n of s crashes, and starts again from its disk. It does
// nothing if the World's crashes are used up.
func (x *walk) crash(s state, n int, format string, args ...any) {
	if s.crashes == x.Crashes {
		return
	}
	s.crashes++
	disk := s.nodes[n].disk
	x.require("SavedTogether", disk.Epoch == s.expectedEpoch(disk.Applied), "epoch %d is saved with index %d, want %d",
		disk.Epoch, disk.Applied, s.expectedEpoch(disk.Applied))
	x.require("NeverFalls", disk.Epoch >= s.nodes[n].fence.Applied, "epoch %d was shown, %d is saved",
		s.nodes[n].fence.Applied, disk.Epoch)
	s.nodes[n].fence = x.code.Restart(disk.Epoch).Stamp()
	x.addSuccessor(s, format, args...)
}

// exploreFrames explores the steps of the network at node n. The node sends a frame, receives the
// frame that is under way, or receives a frame with a forged stamp.
func (x *walk) exploreFrames(n int) {
	s := x.current
	// The network holds one frame, whose stamp is s.inTransit. It can be delivered at any later
	// time, and more than once.
	s.inTransit = s.nodes[n].fence
	x.addSuccessor(s, "node %v writes a frame", s.nodes[n].disk)
	x.deliver(n, x.current.inTransit, "the old frame")
	if x.Forger {
		for _, forged := range forgedStamps(x.current.nodes[n].fence.Applied) {
			x.deliver(n, forged, "a lie")
		}
	}
}

// forgedStamps returns the forged stamps that are worth trying on a node with this applied epoch.
func forgedStamps(applied epoch.Epoch) []epoch.Stamp {
	var all []epoch.Stamp
	// Try the next epoch, the highest one that a fence accepts as plausible (MaxJump ahead), the
	// one after that, and the largest number.
	for _, e := range []epoch.Epoch{applied + 1, applied + epoch.MaxJump, applied + epoch.MaxJump + 1, math.MaxUint64} {
		all = append(
			all,
			epoch.Stamp{Observed: e},
			epoch.Stamp{Observed: e, Applied: e},
			epoch.Stamp{Observed: applied, Applied: e},
		)
	}
	return all
}

// deliver lets a frame with the stamp reach node n. If the node's fence admits the frame, deliver
// also checks whether the fence accepts the sender's authority, as a forwarded request needs.
func (x *walk) deliver(n int, stamp epoch.Stamp, what string) {
	s := x.current
	f, applied := s.rebuildFence(x.code, n), s.nodes[n].fence.Applied
	if f.Admit(stamp) == nil {
		x.require("NothingStale", stamp.Observed >= applied, "stamp %+v was admitted at epoch %d", stamp, applied)
		x.require(
			"NoStaleAuthority",
			f.AdmitAuthority(stamp) != nil || stamp.Applied >= applied,
			"the authority of stamp %+v was admitted at epoch %d",
			stamp,
			applied,
		)
	}
	s.nodes[n].fence = f.Stamp()
	x.addSuccessor(s, "%s %+v reaches node %v", what, stamp, s.nodes[n].disk)
}

// checkResync checks that one round trip repairs a stale stamp. Node n sends to each other node. If
// it is refused, it reads the stamp on the refusal and sends again, which must succeed.
func (x *walk) checkResync(n int) {
	for to := range nodes {
		if to == n {
			continue
		}
		sender, receiver := x.current.rebuildFence(x.code, n), x.current.rebuildFence(x.code, to)
		before := sender.Stamp()
		if receiver.Admit(before) != nil {
			_ = sender.Admit(receiver.Stamp())
			err := receiver.Admit(sender.Stamp())
			x.require("HealsInOneRoundTrip", err == nil, "stamp %+v was refused, and after the refusal %+v: %v",
				before, sender.Stamp(), err)
		}
	}
}

// checkCatchUp checks that all nodes catch up from the present state, if no more elections and
// crashes happen. A forger goes on forging. The model does not say which node leads, so
// checkCatchUp tries two extremes: the node that has applied least, and the one that has applied
// most.
func (x *walk) checkCatchUp() {
	// The nodes are sorted by their applied index, so those two are the first and the last.
	for _, lead := range []int{0, nodes - 1} {
		x.checkCatchUpWith(x.current, lead)
	}
}

// checkCatchUpWith lets each node of s exchange frames with the leader and apply its entries, for
// enough rounds to catch up. It then checks that every node has caught up.
func (x *walk) checkCatchUpWith(s state, leader int) {
	var fences [nodes]Fence
	for n := range fences {
		fences[n] = s.rebuildFence(x.code, n)
	}

	// Allow two rounds for each entry, because a node whose frame is refused learns the epoch in
	// one round, and is admitted in the next. Two more rounds follow the last entry.
	for range 2 + 2*x.Entries {
		for n, f := range fences {
			if x.Forger {
				_ = f.Admit(epoch.Stamp{Observed: f.Stamp().Applied + epoch.MaxJump})
			}
			leaderAdmits := fences[leader].Admit(f.Stamp()) == nil
			nodeAdmits := f.Admit(fences[leader].Stamp()) == nil
			// An entry is replicated only if frames pass in both directions.
			if leaderAdmits && nodeAdmits && s.nodes[n].disk.Applied < wire.Index(s.logLen) {
				s.nodes[n].disk = x.code.Save(s.nodes[n].disk, s.nextCommand(n), saveCompletes)
			}
			f.Apply(s.nodes[n].disk.Epoch)
		}
	}

	for n, f := range fences {
		disk := s.nodes[n].disk
		x.require(
			"CatchesUp",
			disk.Applied == wire.Index(s.logLen) && f.Stamp().Applied == disk.Epoch,
			"node %+v stays at %+v, the log has %d entries",
			disk,
			f.Stamp(),
			s.logLen,
		)
		err := fences[leader].AdmitAuthority(f.Stamp())
		x.require("CatchesUp", err == nil, "forwards stamped %+v stay refused: %v", f.Stamp(), err)
		if !x.Forger {
			x.require("Administrable", f.Administrable() == nil, "%v", f.Administrable())
		}
	}
}

// search is a simpler exploration, for the other models of this package. It visits every state that
// can be reached from the zero value. It stops at the first state for which broken returns the name
// of a property.
func search[State comparable](
	successors func(State) []State,
	broken func(State) string,
) (states int, violation *Violation) {
	var first State
	seen := map[State]bool{first: true}
	queue := []State{first}
	for ; len(queue) > 0; queue = queue[1:] {
		if property := broken(queue[0]); property != "" {
			return len(seen), &Violation{Property: property, Detail: fmt.Sprintf("%+v", queue[0])}
		}
		for _, next := range successors(queue[0]) {
			if !seen[next] {
				seen[next] = true
				queue = append(queue, next)
			}
		}
	}
	return len(seen), nil
}
