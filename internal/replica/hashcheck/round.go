package hashcheck

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// check runs a round for g if one is due, and a second round if the first has found a difference.
// If both rounds show that the voters differ so much that no hash can have a majority (deadlocked),
// it raises the group's alarm.
func (c *Checker) check(ctx context.Context, g wire.GroupID) {
	first := c.lead(ctx, g)
	// The results from outvoted on (outvoted, disputed, deadlocked) all mean that hashes differ.
	if !slices.ContainsFunc(first, func(v checkResult) bool { return v >= outvoted }) {
		return
	}
	if second := c.lead(ctx, g); slices.Contains(first, deadlocked) && slices.Contains(second, deadlocked) {
		ctx, cancel := context.WithTimeout(ctx, c.elections(callElections))
		defer cancel()
		if err := c.cfg.Node.Alarm(ctx, g); err != nil {
			c.cfg.Log.Warn("the alarm of a group whose replicas differ is not raised before its next check",
				"group", g, "error", err)
		}
	}
}

// lead runs one round for g, if it is due and possible, and returns the results for the replicas
// that have voted. While a member is busy with another round, it waits.
func (c *Checker) lead(ctx context.Context, g wire.GroupID) []checkResult {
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

		// A member is busy. Free the slots that were taken, and try again later.
		r.end(ctx, nil)
		if syncutil.Sleep(ctx, c.cfg.ElectionTimeout) != nil {
			return nil
		}
	}
}

// round is one comparison of the hashes of a group's replicas, as the leader sees it. A member's
// hash is its "vote". A node takes part in one round at a time, for which it holds its "slot". The
// steps are:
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

// quorate reports whether the participants are enough for a result.
func (r *round) quorate() bool {
	return len(r.participants) >= 2 &&
		isMajority(&r.members, func(id wire.NodeID) bool {
			return slices.Contains(r.participants, id)
		})
}

// ask finds the participants, and reports whether the round is to go on: one of them is due for a
// check, and they are enough for a result. This step wakes no replica and reads no state.
func (r *round) ask(ctx context.Context) bool {
	wanted := false
	for _, id := range slices.Sorted(slices.Values(r.members.Members())) {
		if r.laggards[id] {
			continue
		}
		if s := r.send(ctx, id, stepAsk).Status; s == checked || s == due {
			r.participants = append(r.participants, id)
			wanted = wanted || s == due
		}
	}
	return wanted && r.quorate()
}

// begin takes the slot of each participant, and reports whether none was busy. A member that is
// unable to take part is dropped. All leaders take slots in the order of the node ids, so no two
// wait for each other.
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

// finish takes a round that has begun to its end, and returns the results.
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
	ctx, cancel := context.WithTimeout(ctx, r.elections(callElections))
	defer cancel()
	return r.cfg.Node.Barrier(ctx, r.request.Group)
}

// collect polls the participants until each has voted, dropped out or made no progress for too
// long. Participants that have voted are polled too, so that they keep waiting for the end of the
// round. When all have voted, they are polled once more, and only those answers count. So no vote
// comes from a replica that went out of service while another was still hashing.
func (r *round) collect(ctx context.Context) (votes []vote) {
	type progress struct {
		bytes uint64
		at    time.Time
	}
	began := time.Now()
	lastMoved := began // when any participant last made progress
	last := map[wire.NodeID]progress{}
	voted := map[wire.NodeID]bool{}

	for pollAgain := true; pollAgain && ctx.Err() == nil; {
		votes = nil
		pollAgain = false
		// Poll each participant, and remove those that drop out.
		r.participants = slices.DeleteFunc(r.participants, func(id wire.NodeID) bool {
			answer := r.send(ctx, id, stepPoll)
			// A participant makes progress if the number of bytes that it has hashed changes.
			if p, known := last[id]; answer.Status != unable && (!known || p.bytes != answer.Bytes) {
				lastMoved = time.Now()
				last[id] = progress{answer.Bytes, lastMoved}
			}

			switch {
			case answer.Status == hashed && answer.Vote.Node == id:
				votes = append(votes, answer.Vote)
				pollAgain = pollAgain || !voted[id]
				voted[id] = true
			case answer.Status == working && time.Since(last[id].at) < r.elections(timeoutElections):
				pollAgain = true
			default:
				// The participant has dropped out, or is still working and has made no progress for
				// too long. Only in the second case does it become a laggard.
				r.send(ctx, id, stepEnd) // frees its slot
				r.laggards[id] = answer.Status == working
				if r.laggards[id] {
					r.cfg.Log.Warn("a node makes no progress with hashing, and is left out of this pass of checks",
						"node", id, "group", r.request.Group)
				}
				pollAgain = true
				return true
			}
			return false
		})
	}
	// Leave the group out of the passes for idleFactor times as long as its hashing took. That
	// bounds the share of the time that a large group takes.
	r.skipUntil[r.request.Group] = time.Now().Add(idleFactor * lastMoved.Sub(began))
	return votes
}

// end gives the participants the votes, and so frees their slots.
func (r *round) end(ctx context.Context, votes []vote) {
	r.request.Votes = votes
	for _, id := range r.participants {
		r.send(ctx, id, stepEnd)
	}
}
