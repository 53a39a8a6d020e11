package hashcheck

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// session is one member's part in one round of comparing hashes. The member takes a "sample": it
// has its replica write out its state at an agreed log entry. The hash of that state is the
// member's "vote". The group's leader runs the round with four kinds of call to each member:
//
//  1. stepAsk asks whether the replica needs a check (statusOf). The answer is "due" if it does,
//     and "checked" if not.
//  2. stepBegin starts a session. The sample is taken at the first entry without commands that
//     follows the index request.After. The answer is "working", or "busy" if the node is in another
//     round.
//  3. stepPoll is repeated until the answer changes from "working" to "hashed", and has the vote.
//  4. stepEnd brings the votes of all members, and each judges its own replica (conclude).
//
// A member that takes no further part answers "unable".
//
// A replica is "outvoted" if a majority agrees on another hash. If the hashes differ and none has a
// majority, the state is "disputed". A replica that is outvoted in two rounds in a row is taken out
// of service and rebuilt, after a copy of its state has been saved as "evidence". c.checkLog
// remembers the last result of each group, and the index at which it was checked.
//
// Checker.runSession carries a session out, and the leader's calls only read it and signal it. The
// invariants:
//
//   - A node runs one session at a time, which holds the semaphore c.slot from begin until its
//     machine has stopped writing. If the machine hangs, the node takes no further part in any
//     check, rather than pile up samples that never end.
//   - The result concerns the replica that was sampled, never one that has taken its place.
//     Sample.InService reports whether the sampled replica still runs.
//   - A session ends automatically if the leader stops polling.
type session struct {
	leader wire.NodeID
	group  wire.GroupID
	round  uint64
	after  wire.Index

	polled chan struct{} // capacity 1; notified at each poll by the leader
	votes  chan []vote   // capacity 1; gets the votes from stepEnd
	bytes  atomic.Uint64 // how many bytes have been hashed so far

	sampleRequested chan struct{} // closed once the sample waits for its entry
	voted           chan struct{} // closed once ownVote is set
	over            chan struct{} // closed once the session takes no further part
	ownVote         vote
	sample          Sample // set before sampleRequested is closed
}

// suspicion is a difference that one round has found, and that the next round must confirm.
type suspicion struct {
	sample   Sample
	outvoted bool // true if the replica was outvoted, false if no hash had a majority
}

// statusOf answers stepAsk: it says whether the replica of g is due for a check. It is due in
// these cases:
//   - Its last check has found a difference that is unconfirmed or disputed.
//   - Its state has changed since the last check; replica.Changed is the index of the last change.
//     A change of members counts too, because the new replicas have not had a check.
//   - It was outvoted but kept in service, and there is now room to save its state as evidence. A
//     further check can then take it out of service.
func (c *Checker) statusOf(g wire.GroupID) memberStatus {
	replica, _ := c.cfg.Node.Replica(g)
	last := c.checkLog.of(g)
	_, suspected := c.suspicionOf(g)
	changed := replica.Changed > 0 && max(replica.Changed, replica.Members.Index) > last.Index
	switch {
	case !replica.Checkable:
		return unable
	case suspected || last.Disputed || changed:
		return due
	case last.KeptInService && c.evidence.listed.Load().checkCanKeep(g) == nil:
		return due
	}
	return checked
}

// suspicionOf returns the difference that the last round has found in group g. It reports false if
// there is none, or if the replica in which it was found has stopped running.
func (c *Checker) suspicionOf(g wire.GroupID) (suspicion, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	earlier, found := c.unconfirmed[g]
	return earlier, found && earlier.sample.InService()
}

// begin answers stepBegin. It takes the node's slot, starts a session, and returns once the sample
// waits for its log entry.
func (c *Checker) begin(ctx context.Context, leader wire.NodeID, q *request) memberStatus {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.ElectionTimeout)
	defer cancel()
	// Note whether the latest session is over already. Such a session should free the slot soon.
	holder := c.latest.Load()
	wasOver := holder != nil && isClosed(holder.over)
	select {
	case c.slot <- struct{}{}:
	case <-ctx.Done():
		// If the same finished session has held the slot all this time, its machine or the disk
		// hangs. Drop out of the round, so that the other members do not wait for this node. Record
		// the attempt, so that the replica is not due again until it changes.
		if wasOver && c.latest.Load() == holder {
			replica, _ := c.cfg.Node.Replica(q.Group)
			c.checkLog.recordAttempt(q.Group, replica.Applied)
			return unable
		}
		return busy
	}

	s := &session{
		leader:          leader,
		group:           q.Group,
		round:           q.Round,
		after:           q.After,
		polled:          make(chan struct{}, 1),
		votes:           make(chan []vote, 1),
		sampleRequested: make(chan struct{}),
		voted:           make(chan struct{}),
		over:            make(chan struct{}),
	}
	c.latest.Store(s)
	select {
	case c.newSessions <- s:
		// Checker.Run has taken the session, and calls runSession.
	case <-ctx.Done():
		close(s.over)
		<-c.slot
		return unable
	}

	select {
	case <-s.sampleRequested:
		return working
	case <-s.over:
		return unable
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// poll answers stepPoll. It waits for the session's vote, for at most the duration wait. If the
// replica has gone out of service since it voted, the answer is "unable".
func (s *session) poll(ctx context.Context, wait time.Duration) reply {
	syncutil.Notify(s.polled)
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	select {
	case <-s.voted:
	case <-s.over:
	case <-ctx.Done():
	}
	switch {
	case isClosed(s.over), isClosed(s.voted) && !s.sample.InService():
		return reply{Status: unable}
	case isClosed(s.voted):
		return reply{Status: hashed, Bytes: s.bytes.Load(), Vote: s.ownVote}
	}
	return reply{Status: working, Bytes: s.bytes.Load()}
}

// end answers stepEnd by passing the votes to runSession. It drops the votes of a repeated call.
func (s *session) end(votes []vote) {
	select {
	case s.votes <- votes:
	default:
	}
}

// runSession carries out a session. Run frees the slot when it returns.
func (c *Checker) runSession(checkerCtx context.Context, s *session) {
	markOver := sync.OnceFunc(func() { close(s.over) })
	defer markOver()
	ctx, stop := context.WithCancel(checkerCtx)
	defer stop()

	w := &hasher{ctx: ctx, checker: c, session: s, hash: sha256.New()}
	// The last round outvoted this replica, so this round may take it out of service. Copy the
	// state while it is hashed, in case it is needed as evidence.
	if earlier, suspected := c.suspicionOf(s.group); suspected && earlier.outvoted {
		w.copy = c.evidence.newCopy(s.group)
	}

	sample, err := c.cfg.Node.Sample(ctx, s.group, s.after, w)
	if err != nil {
		markOver()
		return
	}

	s.sample = sample
	close(s.sampleRequested)
	votes := c.await(ctx, s, sample, w)
	// Tell the leader's calls that the session is over, and abort the hashing if it still runs.
	// Then wait until the machine has stopped writing.
	markOver()
	stop()
	select {
	case <-sample.Done():
	case <-checkerCtx.Done():
		return // the next start removes the unfinished copy
	}
	defer w.copy.discard()
	if len(votes) > 0 && isClosed(s.voted) {
		c.conclude(s, sample, votes, w.copy)
	}
}

// await waits for the sample, and sets the session's vote when it is done. It then waits for the
// votes of all members, and returns them. It returns none if the sample fails, or if the leader
// cancels the round or has not polled for stallElections election timeouts.
func (c *Checker) await(ctx context.Context, s *session, sample Sample, w *hasher) []vote {
	silence := time.NewTimer(c.electionTimeouts(stallElections))
	defer silence.Stop()
	for done := sample.Done(); ; {
		select {
		case <-done:
			if !c.setOwnVote(ctx, s, sample, w) {
				return nil
			}
			done = nil // do not select this case again
			close(s.voted)
		case <-s.polled:
			silence.Reset(c.electionTimeouts(stallElections))
		case votes := <-s.votes:
			return votes
		case <-silence.C:
			return nil
		case <-ctx.Done():
			return nil
		}
	}
}

// setOwnVote sets the session's vote from a sample that is done. It reports false if the sample
// has failed.
func (c *Checker) setOwnVote(ctx context.Context, s *session, sample Sample, w *hasher) bool {
	index, format, err := sample.Result()
	if err == nil && len(format) > maxFormat {
		err = fmt.Errorf("the name of its format has more than %d bytes", maxFormat)
	}
	if err != nil {
		if ctx.Err() == nil {
			c.cfg.Log.Warn("a replica's state cannot be hashed, and is not compared this time",
				"group", s.group, "error", err)
			c.recordAttempt(s, index)
		}
		return false
	}
	s.ownVote = vote{
		Node:   c.cfg.Self,
		Index:  index,
		Format: format,
		Sum:    hex.EncodeToString(w.hash.Sum(nil)),
	}
	return true
}

// recordAttempt notes that a replica could not be compared, so that it is not due for a check until
// it changes again.
func (c *Checker) recordAttempt(s *session, index wire.Index) {
	if s.sample.InService() {
		c.checkLog.recordAttempt(s.group, index)
	}
}

// conclude judges the sampled replica by the votes. It acts on a difference only if the previous
// round had the same result.
func (c *Checker) conclude(s *session, sample Sample, votes []vote, state *stateCopy) {
	replica, _ := c.cfg.Node.Replica(s.group)
	result := inconclusive
	// If the membership has changed since the sample, the voters at the sampled index are not
	// known, and the round is inconclusive.
	if sample.InService() && replica.Members.Index <= s.ownVote.Index {
		result = evaluate(s.ownVote, votes, &replica.Members)
	}

	c.results[result].Add(1)
	if result == inconclusive {
		// If a member has hashed at another index, it or this member has missed the agreed entry.
		// Another round may succeed, so leave the replica due. In any other case, do not try again
		// until the replica changes.
		if !slices.ContainsFunc(votes, func(o vote) bool { return o.Index != s.ownVote.Index }) {
			c.recordAttempt(s, s.ownVote.Index)
		}
		return
	}

	earlier, suspected := c.suspicionOf(s.group)
	c.mu.Lock()
	delete(c.unconfirmed, s.group)
	if result != agreed {
		c.unconfirmed[s.group] = suspicion{sample: sample, outvoted: result == outvoted}
	}
	c.mu.Unlock()

	confirmed := suspected && earlier.outvoted == (result == outvoted)
	switch {
	case result == agreed:
		c.checkLog.set(lastCheck{Group: s.group, Index: s.ownVote.Index})
	case !confirmed:
		// The difference is new, or of another kind than in the previous round. Wait for a round
		// that confirms it.
		c.cfg.Log.Warn("the replicas of a group differ, and are compared again",
			"group", s.group, "hashes", describe(votes))
	case result == outvoted:
		c.quarantineIfSafe(s, sample, votes, &replica.Members, state)
	default:
		// Two rounds in a row have found a difference without a majority.
		c.checkLog.set(lastCheck{Group: s.group, Index: s.ownVote.Index, Disputed: true})
		c.cfg.Log.Error("the replicas of a group differ and no majority agrees: nothing is discarded", "group", s.group,
			"hashes", describe(votes), "next", "see docs/reference/recovery.md#replicas-that-differ")
	}
}

// ErrDiverged is the reason that is given for taking an outvoted replica out of service.
var ErrDiverged = errors.New("its state differs from that of a majority of its group")

// quarantineIfSafe takes an outvoted replica out of service, provided that the group can do without
// it and that its state is saved as evidence. The state must be saved because the majority may be
// wrong, and this state the only correct one. Otherwise the replica stays in service, and is
// reported.
func (c *Checker) quarantineIfSafe(
	s *session,
	sample Sample,
	votes []vote,
	members *wire.Membership,
	state *stateCopy,
) {
	// Check that the group keeps a quorum without this replica. Count only the replicas that agree
	// with the majority, because another outvoted replica may be leaving at this very moment.
	var others []wire.NodeID
	for _, v := range votes {
		if evaluate(v, votes, members) == agreed {
			others = append(others, v.Node)
		}
	}

	var err error
	if c.cfg.Node.DecidesWithout(s.group, others) {
		err = c.evidence.keep(s.group, c.cfg.Node.Since(s.group), sample, s.ownVote, votes, state)
	} else {
		err = errors.New("its group would have no quorum without it")
	}
	if err != nil {
		c.mu.Lock()
		delete(c.unconfirmed, s.group)
		c.mu.Unlock()
		c.checkLog.set(lastCheck{Group: s.group, Index: s.ownVote.Index, KeptInService: true})
		c.cfg.Log.Error("a replica differs from a majority of its group, but stays in service",
			"group", s.group, "why", err,
			"hashes", describe(votes), "next", "see docs/reference/recovery.md#replicas-that-differ")
		return
	}

	c.checkLog.forget(s.group) // clears KeptInService, if an earlier round has set it
	c.cfg.Log.Error("a replica differs from a majority of its group, and is rebuilt",
		"group", s.group, "hashes", describe(votes),
		"evidence", c.evidence.path(s.group, reportSuffix))
	c.cfg.Node.QuarantineDiverged(sample, fmt.Errorf("%w at index %d", ErrDiverged, s.ownVote.Index))
}

// hasher is the writer to which a sampled replica writes its state. It hashes the state at a
// limited rate.
type hasher struct {
	ctx     context.Context
	checker *Checker
	session *session
	hash    hash.Hash
	copy    *stateCopy // nil unless the state may become evidence
}

// Write implements io.Writer.
func (w *hasher) Write(p []byte) (int, error) {
	if err := w.checker.pacer.Wait(w.ctx, len(p)); err != nil {
		return 0, err
	}
	w.copy.write(p)
	w.session.bytes.Add(uint64(len(p)))
	w.checker.bytes.Add(uint64(len(p)))
	return w.hash.Write(p)
}
