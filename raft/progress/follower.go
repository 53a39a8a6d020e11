package progress

import (
	"flotilla/internal/util/assert"
	"flotilla/raft/wire"
)

// Kind says whether a follower counts towards majorities.
type Kind uint8

// The kinds of followers.
const (
	Voter Kind = iota
	Learner
)

// Limits bound the appends that have been sent to one follower and are not yet acknowledged.
type Limits struct {
	MaxMessages int
	MaxBytes    int
}

// Follower is what the leader knows of one other member of the group. It is the counterpart of
// Progress in etcd-io/raft. The core reports events to it, and asks it what may be sent.
//
// match is the last index up to which the follower's log is known to equal the leader's, and next
// is the next index to send. The follower is in one of three states:
//   - Probe: the leader looks for the place where the logs agree. It sends one append, the probe,
//     which asks whether the follower has the entry at next-1, and waits for the answer.
//   - Replicate: the leader sends appends without waiting. The window records those that are not
//     acknowledged yet, and limits them.
//   - Snapshot: the follower needs entries that are compacted, and gets no appends.
//
// These methods change the state:
//
//	Probe     -> Replicate   Acked, at or beyond the probed index
//	Replicate -> Probe       Refused, Lost
//	any       -> Snapshot    NeedsSnapshot
//	Snapshot  -> Probe       Restored
//
// Invariants (I10 and I11 of package raft):
//   - match < next, and match never falls.
//   - In state Probe, at most one probe awaits its answer.
//   - The window holds appends only in state Replicate.
//   - pendingSnapshot is 0 outside state Snapshot.
type Follower struct {
	node  wire.NodeID
	kind  Kind
	state State
	// Late says that the follower answered its last read round only after a majority had. A read
	// round is a round of heartbeats by which the leader confirms linearizable reads.
	Late bool
	// Unfit says that the follower does not want to become leader, according to its last heartbeat
	// reply. It still votes and replicates as any other.
	Unfit bool
	// QuietNotices says that the follower accepts commit notices, which are empty appends that it
	// does not acknowledge.
	QuietNotices bool
	// incarnation is how often the node was removed from the group in this term. See Life.
	incarnation uint64

	match, next wire.Index
	window      Window

	// In state Probe, probeSent is set while a probe awaits its answer. probeRetried is set once a
	// probe has gone unanswered, so that the next one is a repetition.
	probeSent, probeRetried bool
	// pendingSnapshot is the index of the snapshot being sent, or 0. snapshotIdleTicks counts ticks
	// since the last report on it.
	pendingSnapshot   wire.Index
	snapshotIdleTicks int
	// matchAdvanced is set when match rose since the last heartbeat reply.
	matchAdvanced bool
	// quietTicks counts ticks since the follower was last heard.
	quietTicks int
	// sentCommit is the highest commit index or offer that the follower was sent in an append.
	sentCommit wire.Index
	// commit is the commit index that the follower last reported in a heartbeat reply.
	commit wire.Index
	// round is the highest read round that the follower has answered.
	round uint64
	// stored is the last index on the follower's disk when it answered that round.
	stored wire.Index
	// offered is the highest offer that the follower was sent.
	offered wire.Index
}

// New returns a follower in state Probe. The first probe asks for the entry at next-1.
func New(node wire.NodeID, kind Kind, next wire.Index, limits Limits) Follower {
	assert.That(next > 0 && node != wire.NoNode, "I10: follower without a node or a next index")
	return Follower{
		node:   node,
		kind:   kind,
		next:   next,
		window: Window{maxMessages: limits.MaxMessages, maxBytes: limits.MaxBytes},
	}
}

// Node returns the follower's id.
func (f *Follower) Node() wire.NodeID { return f.node }

// Kind returns whether the follower is a voter or a learner.
func (f *Follower) Kind() Kind { return f.kind }

// Life returns the node's incarnation in the group: how often the node was removed from the group
// in this term. Appends and their replies carry this number. A reply with an older one is ignored,
// because the replica that sent it may have been replaced by an empty one.
func (f *Follower) Life() uint64 { return f.incarnation }

// SetLife sets the number that Life returns.
func (f *Follower) SetLife(n uint64) { f.incarnation = n }

// SetKind records a promotion or demotion.
func (f *Follower) SetKind(k Kind) { f.kind = k }

// State returns how the leader replicates to the follower.
func (f *Follower) State() State { return f.state }

// Match returns the highest index up to which the follower's durable log is known to equal the
// leader's.
func (f *Follower) Match() wire.Index { return f.match }

// Next returns the index of the next entry to send.
func (f *Follower) Next() wire.Index { return f.next }

// Window returns the record of the unacknowledged appends. The caller must not change it.
func (f *Follower) Window() *Window { return &f.window }

// Quiet returns how many ticks ago the follower was last heard.
func (f *Follower) Quiet() int { return f.quietTicks }

// Told returns the highest commit index or offer that the follower was sent in an append.
func (f *Follower) Told() wire.Index { return f.sentCommit }

// Commit returns the commit index that the follower reported last.
func (f *Follower) Commit() wire.Index { return f.commit }

// Regards records that the follower regards the entries up to i as committed, according to its
// heartbeat reply. A lower index than before is ignored.
func (f *Follower) Regards(i wire.Index) { f.commit = max(f.commit, i) }

// Round returns the highest read round that the follower has answered.
func (f *Follower) Round() uint64 { return f.round }

// Sending returns the index of the snapshot that is being sent to the follower, 0 for none.
func (f *Follower) Sending() wire.Index { return f.pendingSnapshot }

// Silent returns how many ticks ago the sending of the current snapshot began or last reported
// progress. Unlike Quiet, it says nothing about messages from the follower.
func (f *Follower) Silent() int { return f.snapshotIdleTicks }

// Tick advances the counters that Quiet and Silent return.
func (f *Follower) Tick() {
	f.quietTicks++
	// A window that was narrowed to nothing gets no acknowledgement that could widen it.
	f.window.widen(max(f.window.maxBytes/wideningSteps, 1))
	if f.pendingSnapshot != 0 {
		f.snapshotIdleTicks++
	}
}

// Heard records that a message of this term came from the follower.
func (f *Follower) Heard() { f.quietTicks = 0 }

// Unheard records that nothing came from the follower for at least the given number of ticks.
func (f *Follower) Unheard(ticks int) { f.quietTicks = max(f.quietTicks, ticks) }

// AnsweredRound records that the follower answered read round r, when stored was the last index on
// its disk.
func (f *Follower) AnsweredRound(r uint64, stored wire.Index) {
	if r >= f.round {
		f.round, f.stored = r, stored
	}
}

// SentOffer records that the follower was sent the offer i.
func (f *Follower) SentOffer(i wire.Index) { f.offered = max(f.offered, i) }

// MayHaveUsedOffer reports whether the follower may have committed an entry after i by an offer,
// before read round r began.
func (f *Follower) MayHaveUsedOffer(i wire.Index, r uint64) bool {
	return f.offered > i && (f.round < r || f.stored > i)
}

// Probing reports whether a probe should be sent now: the follower is in state Probe, and no probe
// awaits its answer.
func (f *Follower) Probing() bool { return f.state == Probe && !f.probeSent }

// Again reports whether the next probe is a repetition, because an earlier probe of the same index
// has had no answer.
func (f *Follower) Again() bool { return f.probeRetried }

// Room returns the free space in the window: how many bytes of entries may be sent to the follower
// now, 0 for none.
func (f *Follower) Room() int {
	switch {
	case f.state == Probe && !f.probeSent:
		// A probe may always be sent.
		return max(f.window.maxBytes, 1)
	case f.state == Replicate:
		return f.window.Room()
	}
	return 0
}

// Sent records an append: its last index, its size and the commit index that it carried. For an
// empty append, last is Next()-1. In state Replicate, Next advances without waiting for the reply,
// so no entry is sent twice.
func (f *Follower) Sent(last wire.Index, bytes int, sentCommit wire.Index) {
	assert.That(f.state != Snapshot && last+1 >= f.next, "I10: sent what was sent before")
	f.sentCommit = max(f.sentCommit, sentCommit)
	switch {
	case f.state == Probe:
		assert.That(!f.probeSent, "I10: two probes at once")
		f.probeSent = true
	case last >= f.next:
		// The append carries entries. An empty one takes no room in the window.
		f.window.add(last, bytes)
		f.next = last + 1
	}
	assert.That(f.match < f.next, "I10: match not below next")
}

// Acked records that the follower's durable log equals the leader's up to i, and reports whether
// Match rose. The caller has checked that i is not beyond the leader's log.
func (f *Follower) Acked(i wire.Index) bool {
	advanced := i > f.match
	if advanced {
		f.match, f.matchAdvanced = i, true
	}
	// The probed index is next-1. An acknowledgement of that index or a later one ends the probing.
	// An acknowledgement of a lower index answers an earlier append, and says nothing about the
	// current probe.
	found := f.state == Probe && i+1 >= f.next
	f.next = max(f.next, f.match+1)
	f.window.free(i)
	if found {
		f.become(Replicate)
	}
	assert.That(f.match < f.next, "I10: match not below next")
	return advanced
}

// Refused records that the follower has rejected an append because it lacks the preceding entry, at
// index prev. candidate is the highest index at which the logs may still agree. Refused returns
// false for an outdated refusal. Otherwise the next append is a probe that begins after candidate.
func (f *Follower) Refused(prev, candidate wire.Index) bool {
	if f.state == Snapshot || prev <= f.match || prev >= f.next {
		return false // outdated: since that append, more was acknowledged or Next has moved back
	}
	if f.state == Probe && prev != f.next-1 {
		return false // the answer to an earlier probe
	}
	f.become(Probe)
	// Move back to just after candidate, and by one entry at least, but never into the part that is
	// known to match. For example, with prev 10 and candidate 6, next becomes 7 if match is 3, and
	// 9 if match is 8.
	f.next = max(min(candidate+1, prev), f.match+1)
	return true
}

// Lost records that the appends in flight are lost. The next append is a probe, which is sent once
// the follower is heard again. So a dead follower costs only heartbeats.
//
// In state Replicate, Next goes back to just after Match. In state Probe it stays, and the lost
// probe is repeated. Match may still be 0 then, and going back there could cause a needless
// snapshot.
func (f *Follower) Lost() {
	switch f.state {
	case Snapshot:
		return
	case Replicate:
		f.next = f.match + 1
	}
	f.become(Probe)
	// Pretend that a probe awaits its answer, so that none is sent before Alive is called.
	f.probeSent = true
}

// Unsent records that the appends after index prev did not fit into the queue to the follower.
// Earlier ones are still under way, so unlike Lost it does not have them sent again. An unsent
// probe needs nothing, because Alive has it repeated.
func (f *Follower) Unsent(prev wire.Index) {
	if f.state != Replicate || prev+1 >= f.next {
		return
	}
	f.next = max(prev, f.match) + 1
	f.sentCommit = min(f.sentCommit, f.next-1)
	f.window.takeBack(f.next - 1)
}

// NeedsSnapshot records that the entries which the follower needs are compacted away.
func (f *Follower) NeedsSnapshot() { f.become(Snapshot) }

// SendsSnapshot records that a snapshot up to i is being sent to the follower.
func (f *Follower) SendsSnapshot(i wire.Index) {
	assert.That(f.state == Snapshot && i > 0, "I10: a snapshot that nobody needs")
	f.pendingSnapshot, f.snapshotIdleTicks = i, 0
}

// SnapshotMoves records progress of the snapshot being sent.
func (f *Follower) SnapshotMoves() { f.snapshotIdleTicks = 0 }

// SnapshotEnds records that the sending of a snapshot has ended, whether or not it succeeded.
func (f *Follower) SnapshotEnds() { f.pendingSnapshot, f.snapshotIdleTicks = 0, 0 }

// Restored records that the follower holds the leader's state up to i, normally from a snapshot.
// The next append is a probe.
func (f *Follower) Restored(i wire.Index) {
	f.become(Probe)
	f.next = max(f.match, i) + 1
}

// Alive records that a heartbeat reply has come. It reports whether appends may have been lost:
// some are in flight, and none was acknowledged since the last heartbeat reply. The caller then
// sends an empty append, whose answer shows whether they were lost.
func (f *Follower) Alive() (stalled bool) {
	// A probe that is still unanswered is to be sent again.
	f.probeRetried = f.probeRetried || f.probeSent
	f.probeSent = false
	stalled = f.state == Replicate && f.window.count > 0 && !f.matchAdvanced
	f.matchAdvanced = false
	return stalled
}

func (f *Follower) become(s State) {
	f.state = s
	f.probeSent = false
	f.probeRetried = false
	f.matchAdvanced = false
	f.pendingSnapshot, f.snapshotIdleTicks = 0, 0
	f.window.reset()
}
