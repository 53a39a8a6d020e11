package main

import (
	"fmt"
	"math/bits"
	"strings"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// maxNodes is the largest number of nodes in a schedule. A schedule is the list of steps of
// one run.
const maxNodes = 5

// group is the id of the only Raft group in a schedule.
const group wire.GroupID = 1

// electionTicks is the base election timeout of all nodes. Heartbeats go out at every tick, so it
// does not matter that our core and etcd's count towards the next heartbeat differently.
const electionTicks = 10

// state is the part of a replica that is compared after each step.
//
// This program, the harness, tests our Raft core against etcd's. It runs each node twice, once with
// each implementation, and these two replicas are the node's "sides". Both sides take the same
// steps. This file has what the harness keeps for each side: the state to compare, the log with its
// simulated disk (replicaLog), and the output of a step.
type state struct {
	role             raft.Role
	term             wire.Term
	vote, lead       wire.NodeID
	commit, applied  wire.Index
	transferee       wire.NodeID
	voters, learners nodeSet
	// outgoing holds the old voters of a joint configuration, and is empty otherwise. demoted holds
	// the outgoing voters that become learners.
	outgoing, demoted nodeSet
	match             [maxNodes + 1]wire.Index // a leader's match index for each follower
	// next is the leader's next index for each follower that it streams entries to (the progress
	// state replicate), and 0 for others. The two sides may begin to stream at different steps, but
	// once both have, they must send the same entries.
	next [maxNodes + 1]wire.Index
}

// voting returns all voters, including the outgoing ones.
func (s *state) voting() nodeSet { return s.voters | s.outgoing }

// members returns all voters and learners.
func (s *state) members() nodeSet { return s.voting() | s.learners }

// sameVoters reports whether s and o have the same voters, and the same outgoing voters.
func (s *state) sameVoters(o *state) bool {
	return s.voters == o.voters && s.outgoing == o.outgoing
}

// nodeSet is a set of nodes, in which bit n stands for node n.
type nodeSet uint8

func setOf[ID wire.NodeID | uint64](list []ID) (s nodeSet) {
	for _, n := range list {
		s |= 1 << n
	}
	return s
}

func (s nodeSet) has(n wire.NodeID) bool { return s>>n&1 == 1 }

func (s nodeSet) count() int { return bits.OnesCount8(uint8(s)) }

func (s nodeSet) list() (out []wire.NodeID) {
	for n := wire.NodeID(1); n <= maxNodes; n++ {
		if s.has(n) {
			out = append(out, n)
		}
	}
	return out
}

// String formats the state as one line of a trace.
func (s *state) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s term %d vote %d leader %d commit %d applied %d voters %v learners %v",
		s.role, s.term, s.vote, s.lead, s.commit, s.applied, s.voters.list(), s.learners.list())
	if s.outgoing != 0 {
		fmt.Fprintf(&b, " outgoing %v demoted %v", s.outgoing.list(), s.demoted.list())
	}
	if s.transferee != 0 {
		fmt.Fprintf(&b, " transfer to %d", s.transferee)
	}
	if s.role == raft.Leader {
		fmt.Fprintf(&b, " match %v", s.match[1:])
	}
	return b.String()
}

// replicaLog is the log of one side of a node. The field log includes the writes that are still
// pending, and the field durable has only those that have reached the disk. In both, entry i is
// at [i-1].
type replicaLog struct {
	log, durable []wire.Entry
	hard         wire.HardState // the term, vote and commit index that are on disk
	// firstChanged is the lowest index written since the harness last checked the logs for Raft's
	// safety properties, or 0 if none was written.
	firstChanged wire.Index
	// first is the first index that the Raft implementation may read. The compacted entries below
	// it are kept, so that the harness can compare them.
	first wire.Index
	// snap is the newest snapshot stored, with an Index of 0 for none.
	snap wire.Snapshot
	// pendingResets counts the replacements of the log by a snapshot (resets) that are not durable
	// yet. appliedBeforeReset is the applied index from before the oldest of them. A crash takes
	// the replica back to that index.
	pendingResets      int
	appliedBeforeReset wire.Index
	// committedUpTo returns this side's committed entries up to an index.
	committedUpTo func(wire.Index) []wire.Entry
}

func newReplicaLog(committedUpTo func(wire.Index) []wire.Entry) replicaLog {
	return replicaLog{first: 1, committedUpTo: committedUpTo}
}

// beginReset records that the replica has begun to install snapshot s. The harness keeps whole
// logs, so it replaces l.log by the committed entries that s covers. applied is the applied index
// before s.
func (l *replicaLog) beginReset(s *wire.Snapshot, applied wire.Index) {
	if l.pendingResets == 0 {
		l.appliedBeforeReset = applied
	}
	l.pendingResets++
	l.log = append(l.log[:0], l.committedUpTo(s.Index)...)
	if l.firstChanged == 0 || s.Index < l.firstChanged {
		l.firstChanged = s.Index
	}
}

// finishReset records that snapshot s has reached the disk. It replaces l.durable by the committed
// entries that s covers.
func (l *replicaLog) finishReset(s *wire.Snapshot) {
	l.pendingResets--
	l.durable = append(l.durable[:0:0], l.committedUpTo(s.Index)...)
	l.first, l.snap = s.Index+1, *s
}

// overwrite truncates list at the index of the first of entries, appends entries, and returns the
// result.
func overwrite(list, entries []wire.Entry) []wire.Entry {
	if len(entries) == 0 {
		return list
	}
	return append(list[:entries[0].Index-1], entries...)
}

// write puts entries into l.log, but not yet into l.durable. It panics if they would leave a gap.
func (l *replicaLog) write(entries []wire.Entry) {
	if len(entries) == 0 {
		return
	}
	first := entries[0].Index
	if first == 0 || int(first) > len(l.log)+1 {
		panic(fmt.Sprintf("entries from %d are written to a log that ends at %d", first, len(l.log)))
	}
	l.log = overwrite(l.log, entries)
	if l.firstChanged == 0 || first < l.firstChanged {
		l.firstChanged = first
	}
}

// crash discards the pending writes. It takes the applied index at the crash, and returns the one
// from which the replica restarts.
func (l *replicaLog) crash(applied wire.Index) wire.Index {
	if l.pendingResets > 0 {
		applied, l.pendingResets = l.appliedBeforeReset, 0
	}
	l.log = append(l.log[:0], l.durable...)
	l.firstChanged = 1
	return applied
}

// termAt returns the term of the entry at i, 0 if there is none.
func termAt(list []wire.Entry, i wire.Index) wire.Term {
	if i == 0 || int(i) > len(list) {
		return 0
	}
	return list[i-1].Term
}

// readResult is the answer to a request for a linearizable read. read identifies the request.
// Unless it was refused, index is the log index that must be applied before reading.
type readResult struct {
	read    uint64
	index   wire.Index
	refused bool
}

// output is what a replica has handed out during one step.
type output struct {
	messages    []message
	readResults []readResult
}

func (o *output) reset() { o.messages, o.readResults = o.messages[:0], o.readResults[:0] }
