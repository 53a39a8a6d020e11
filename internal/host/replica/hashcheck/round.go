package hashcheck

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// The replicas of a group are checked by comparing hashes of their state at the same log index. One
// such comparison is a round, and the group's leader conducts it. Each replica's hash is its vote,
// and the votes give each replica a checkResult. Three results mean that the hashes differ:
//   - outvoted: a majority has another hash than this replica.
//   - disputed: no hash has a majority, but one might with the members that did not vote.
//   - deadlocked: no hash can get a majority.

// check runs a round for g if one is due, and a second round if the first has found a difference.
// If both rounds are deadlocked, it raises the group's alarm.
func (c *Checker) check(ctx context.Context, g wire.GroupID) {
	first := c.leadRound(ctx, g)
	hashesDiffer := func(v checkResult) bool { return v == outvoted || v == disputed || v == deadlocked }
	if !slices.ContainsFunc(first, hashesDiffer) {
		return
	}
	second := c.leadRound(ctx, g)
	if slices.Contains(first, deadlocked) && slices.Contains(second, deadlocked) {
		ctx, cancel := context.WithTimeout(ctx, c.electionTimeouts(callTimeoutElections))
		defer cancel()
		if err := c.cfg.Node.Alarm(ctx, g); err != nil {
			c.cfg.Log.Warn("the alarm of a group whose replicas differ is not raised before its next check",
				"group", g, "error", err)
		}
	}
}

// leadRound runs one round for g, and returns the results for the replicas that have voted. It
// returns nil if this node does not lead g, or if no round is due or possible. While a member is
// busy with another group's round, leadRound waits.
func (c *Checker) leadRound(ctx context.Context, g wire.GroupID) []checkResult {
	for {
		replica, _ := c.cfg.Node.Replica(g)
		if replica.Leader != c.cfg.Self || !replica.Checkable {
			return nil
		}

		r := &round{
			Checker: c,
			members: replica.Members,
			request: request{Group: g, Round: rand.Uint64(), After: replica.Applied},
		}
		if !r.ask(ctx) {
			return nil
		}
		if r.begin(ctx) {
			return r.finish(ctx)
		}

		// A member is busy. End the round, so that the members that have joined it are free for
		// other rounds, and try again later.
		r.end(ctx, nil)
		if syncutil.Sleep(ctx, c.cfg.ElectionTimeout) != nil {
			return nil
		}
	}
}

// round is one comparison of the hashes of a group's replicas, as the leader sees it. A node takes
// part in one round at a time, for which it holds its "slot". The steps are:
//
//  1. ask finds the members that can take part, and whether any is due for a check.
//  2. begin takes their slots. Each then waits for the next entry without commands.
//  3. barrier commits such an entry, and each member hashes its state at that index.
//  4. collect polls them until they have their votes.
//  5. end gives all votes to all members, and each judges its own replica (session.go).
//
// A pass is one walk of the Checker through all groups that this node leads. A node that gets stuck
// in a round becomes a "laggard", and is left out for the rest of the pass, so that not every group
// waits for it.
type round struct {
	*Checker
	members wire.Membership
	request request
	// participants are the members that still take part, by rising id.
	participants []wire.NodeID
}

func (r *round) send(ctx context.Context, to wire.NodeID, s step) reply {
	r.request.Step = s
	return r.call(ctx, to, r.request)
}

// quorate reports whether the participants are enough for a result. They must be a majority of the
// voters, and there must be at least two hashes to compare.
func (r *round) quorate() bool {
	return len(r.participants) >= 2 &&
		isMajority(&r.members, func(id wire.NodeID) bool {
			return slices.Contains(r.participants, id)
		})
}

// ask finds the participants, and reports whether the round is to go on. It does if at least one
// participant is due for a check, and they are enough for a result. This step wakes no replica and
// reads no state.
func (r *round) ask(ctx context.Context) bool {
	anyDue := false
	for _, id := range slices.Sorted(slices.Values(r.members.Members())) {
		if r.laggards[id] {
			continue
		}
		// A member whose status is "checked" has not changed since its last check. It needs none
		// itself, but can vote.
		if s := r.send(ctx, id, stepAsk).Status; s == checked || s == due {
			r.participants = append(r.participants, id)
			anyDue = anyDue || s == due
		}
	}
	return anyDue && r.quorate()
}

// begin takes the slot of each participant. It returns false as soon as one is busy with another
// round. A member that is unable to take part is dropped. All leaders take slots in the order of
// the node ids, so no two leaders wait for each other.
func (r *round) begin(ctx context.Context) bool {
	asked := r.participants
	r.participants = nil
	for _, id := range asked {
		switch r.send(ctx, id, stepBegin).Status {
		case working:
			r.participants = append(r.participants, id)
		case busy:
			return false
		}
	}
	return true
}

// finish carries out the steps after begin, and returns the result for each vote.
func (r *round) finish(ctx context.Context) (all []checkResult) {
	var votes []vote
	if r.quorate() && r.barrier(ctx) == nil {
		votes = r.collect(ctx)
	}
	r.end(ctx, votes)
	for _, v := range votes {
		all = append(all, evaluate(v, votes, &r.members))
	}
	return all
}

// barrier commits an entry without commands. The participants hash their state at that entry.
func (r *round) barrier(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, r.electionTimeouts(callTimeoutElections))
	defer cancel()
	return r.cfg.Node.Barrier(ctx, r.request.Group)
}

// collect polls the participants until each has voted, has dropped out, or has made no progress for
// too long. Participants that have voted are polled too, so that they do not give up waiting for
// the end of the round. After the last new vote, all are polled once more, and only those answers
// count. So no vote comes from a replica that went out of service while another was still hashing.
func (r *round) collect(ctx context.Context) []vote {
	began := time.Now()
	c := &voteCollector{
		round:     r,
		lastMoved: began,
		last:      map[wire.NodeID]hashProgress{},
		voted:     map[wire.NodeID]bool{},
		pollAgain: true,
	}
	for c.pollAgain && ctx.Err() == nil {
		c.votes = nil
		c.pollAgain = false
		r.participants = slices.DeleteFunc(r.participants, func(id wire.NodeID) bool {
			return !c.poll(ctx, id)
		})
	}
	// Leave the group out of the coming passes for idleFactor times as long as its hashing took.
	// That limits the fraction of the time that the nodes spend on hashing a large group.
	r.skipUntil[r.request.Group] = time.Now().Add(idleFactor * c.lastMoved.Sub(began))
	return c.votes
}

// voteCollector is the state of one call of round.collect.
type voteCollector struct {
	round *round
	// last has the latest progress of each participant. lastMoved is when any of them made
	// progress.
	last      map[wire.NodeID]hashProgress
	lastMoved time.Time
	// voted has the participants that have voted in any poll so far.
	voted map[wire.NodeID]bool
	// votes has the votes of the current poll of all participants. pollAgain says that another such
	// poll must follow.
	votes     []vote
	pollAgain bool
}

// hashProgress is how many bytes a participant has hashed, and when that number last changed.
type hashProgress struct {
	bytes uint64
	at    time.Time
}

// poll asks one participant for its vote, and reports whether it still takes part.
func (c *voteCollector) poll(ctx context.Context, id wire.NodeID) (stays bool) {
	r := c.round
	answer := r.send(ctx, id, stepPoll)
	before, known := c.last[id]
	if answer.Status != unable && (!known || before.bytes != answer.Bytes) {
		c.lastMoved = time.Now()
		c.last[id] = hashProgress{answer.Bytes, c.lastMoved}
	}

	if answer.Status == hashed && answer.Vote.Node == id {
		c.votes = append(c.votes, answer.Vote)
		if !c.voted[id] {
			c.pollAgain = true
		}
		c.voted[id] = true
		return true
	}

	c.pollAgain = true
	if answer.Status == working && time.Since(c.last[id].at) < r.electionTimeouts(stallElections) {
		return true
	}

	// The participant has dropped out, or is still working and has made no progress for too long.
	// Only in the second case does it become a laggard.
	r.send(ctx, id, stepEnd) // frees its slot
	r.laggards[id] = answer.Status == working
	if r.laggards[id] {
		r.cfg.Log.Warn("a node makes no progress with hashing, and is left out of this pass of checks",
			"node", id, "group", r.request.Group)
	}
	return false
}

// end sends all votes to each participant, which ends the round there and frees its slot.
func (r *round) end(ctx context.Context, votes []vote) {
	r.request.Votes = votes
	for _, id := range r.participants {
		r.send(ctx, id, stepEnd)
	}
}
