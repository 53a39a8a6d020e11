// Package raft is the consensus of one group on one node, as a pure function of what it is told:
// Step, Tick, Propose, ReadIndex, Persisted, Applied go in; Ready comes out. It has no goroutine,
// clock, disk, network, log call or global variable; even its randomness comes from a seed. The
// same calls in the same order give the same output, byte for byte, so whole clusters run in a
// simulator (raft/rafttest) and every failure replays.
//
// It follows Ongaro's thesis (sections are cited where they apply) with pre-vote and check-quorum,
// leadership transfer, read-index, learners, membership changes of one voter or by joint consensus,
// and flow control by probes and windows. THESIS.md lists where it differs.
//
// advanceCommit in commit.go decides that an entry is committed. A follower may anticipate that
// decision, if the leader has made an offer (offer.go).
//
// # Driving a core
//
// The program that drives a core is called its host; raft/multiraft is one. The host calls a Core
// from one goroutine at a time and then, while HasReady, takes a Ready:
//
//	c, err := raft.New(cfg)               // from what the disk holds
//	...
//	c.Step(m); c.Tick(); c.Propose(data)  // whatever happened
//	for c.HasReady() {
//		c.Ready(&rd)
//		send(rd.Messages)                 // immediately, a leader's appends among them
//		if rd.Token != 0 {
//			writer.write(rd.Update, rd.Token) // any time later: c.Persisted(token)
//		}
//		for _, e := range rd.Committed {
//			// EntryChange: c.ApplyChange(e), before anything after it is applied
//			// EntryData: to the state machine; then c.Applied(index)
//		}
//	}
//
// No call waits for a write. Several writes may be in flight; they become durable in order, and
// Persisted(t) covers all up to t. The core holds back each message that depends on a write until
// that write is durable. Messages may be lost, repeated, late and out of order. A caller that
// cannot send says so (Unreachable, Unsent).
//
// Step validates messages and refuses bad ones with a *MessageError. The caller and the disk are
// trusted: an illegal call panics through assert, and a failed read of the log stops the
// core (Err).
//
// # Files
//
//	core.go         the state, New, Tick, changes of role
//	config.go       Config; limits.go has the bounds, errors.go the errors, status.go Status
//	ready.go        HasReady, Ready
//	step.go         which message goes to which handler; terms
//	follower.go     appends, heartbeats, votes given
//	candidate.go    elections
//	succession.go   the election by rank after a leader's death or silence
//	rescue.go       a leader for a group whose majority is permanently lost
//	leader.go       becoming leader, proposals, heartbeats
//	commit.go       the commit rule
//	offer.go        a follower that commits by itself
//	replicate.go    what is sent to whom, acknowledgements, refusals
//	read.go         read indexes
//	sleep.go        groups in which nothing happens
//	rebuilt.go      a replica that returns empty under a former id
//	change.go       changes of the membership
//	transfer.go     leadership transfer
//	behind.go       what the host needs to judge how far behind a follower is
//	unfit.go        a replica that avoids the leadership
//	snapshot.go     followers that need a snapshot, and how it gets there
//	install.go      receiving a snapshot
//	compact.go      describing a snapshot, discarding the log
//	log.go          the log: the tail in memory over the durable log
//	persistence.go  tokens, and what waits for the disk
//	apply.go        committed entries on their way to the state machine
//
// # Invariants
//
// Assertions cite these numbers. I19 is unused. Statements marked * concern several nodes and are
// checked by raft/rafttest.
//
//	I1   A term has at most one leader*; a leader was elected in its term.
//	I2   Term and vote are on disk before a vote is asked for or given. A held message waits for
//	     a write that is in flight or comes with the next Ready.
//	I3   A leader only appends to its log, entries of its own term.
//	I4   A log has no gaps, and terms never fall along it.
//	I5   The commit index never falls and never passes the end of the log.
//	I6   A committed entry is never taken out of a log*; no log is truncated at or below its
//	     commit index.
//	I7   applied <= handedOut <= min(commit, durable), and tailOffset <= durable <= submitted <=
//	     last; entries are handed out in order, each once. (After a snapshot durable is behind
//	     until the move is on disk.)
//	I8   An acknowledgement says nothing of entries that are not durable and equal to the
//	     leader's.
//	I9   A leader commits an index only if a majority of voters holds it on disk, and its entry
//	     is of the leader's term. The leader counts like any other voter, and a joint
//	     configuration needs a majority of each half.
//	I10  match < next for every follower; match only rises within a leadership.
//	I11  A window's bytes are the sum over its messages, 0 when there is none.
//	I12  Changes take effect one by one, in log order; a membership is well formed and its index
//	     only rises.
//	I13  A node that campaigns or is handed leadership is a voter, and has applied every
//	     membership change that it knows to be committed.
//	I14  A read index is at or above every index that was acknowledged anywhere when the read was
//	     asked for*; it is never below the first entry of the leader's term.
//	I15  Tokens rise; nothing is durable that was not handed out.
//	I16  A term never falls; within a term a vote is given once.
//	I17  No message goes to its sender or to nobody.
//	I18  A snapshot's state and membership are those of its index*. While one is being installed
//	     nothing is handed out and nobody campaigns; then log, commit index, applied index and
//	     membership move to it, forward only.
//	I20  A sleeping replica sends nothing and changes nothing*; a leader falls asleep only with
//	     everything committed and on the disk of every member that its host does not call
//	     absent*.
//	I21  A rebuilt replica helps nobody in a term before that of the change that has added it*,
//	     and does not campaign before it has applied that change.
//	I22  The winner of a rescue has every entry that a survivor knows to be committed* in an
//	     earlier term. Other committed entries may be lost, which is the one exception to I6.
//	I23  A leader offers only entries that are on its disk, that are committed or of its term, and
//	     that precede every change of the membership which is not in effect. It offers them only
//	     to a voter with which it is a quorum. A follower commits an offered entry only when that
//	     is on its own disk.
package raft
