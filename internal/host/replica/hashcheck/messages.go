package hashcheck

import (
	"context"

	"flotilla/internal/format/record"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

const (
	// protocol is the version number that begins every request and reply. It also determines the
	// hash function.
	protocol = 1
	// maxFormat bounds the name of a format, in bytes.
	maxFormat = 64
)

var codec = record.Codec{Limits: record.Limits{"format": maxFormat, "sum": 64, "votes": 256}}

// service is the call between nodes that carries the steps of a round. A round is one check of one
// group: the leader asks all members to hash their state, and the hashes are compared. A node whose
// version lacks the service refuses the call, and so takes no part.
var service = peerrpc.NewService(
	"flotilla.check",
	peerrpc.Record[request](&codec, protocol),
	peerrpc.Record[reply](&codec, protocol),
)

// step is what a request asks of a member. The leader of a group takes all members through these
// steps, which make one round:
//  1. stepAsk: can you take part, and has anything changed since your last check?
//  2. stepBegin: hash your state at the next entry without commands. The leader then appends such
//     an entry, so that all members hash the same state.
//  3. stepPoll: have you got your hash? The hash is the member's vote.
//  4. stepEnd: here are all votes. Each member then judges its own replica.
type step uint8

const (
	stepAsk step = iota + 1
	stepBegin
	stepPoll
	stepEnd
)

type request struct {
	Step  step
	Group wire.GroupID
	// Round is a random number that the steps of one round share.
	Round uint64
	// After is set in stepBegin. The member hashes its state at the first entry without commands
	// after this index.
	After wire.Index
	// Votes is set in stepEnd, and holds the hashes of all members that have one. If it is empty,
	// the round is cancelled.
	Votes []vote `max:"votes"`
}

// memberStatus is a member's answer to a step.
type memberStatus uint8

const (
	unable  memberStatus = iota // it cannot take part in the round, or has dropped out
	checked                     // after stepAsk: nothing has changed since its last check
	due                         // after stepAsk: it needs a check
	busy                        // after stepBegin: its node is in another round
	working                     // after stepBegin and stepPoll: it has no hash yet
	hashed                      // after stepPoll: the reply has its vote
)

type reply struct {
	Status memberStatus
	// Bytes is how much state the member has hashed so far.
	Bytes uint64
	Vote  vote
}

// vote is the hash of the state that Node's replica had at the log index Index. Format names the
// way in which the state machine has written that state for hashing. Only hashes of the same format
// are compared.
type vote struct {
	Node   wire.NodeID
	Index  wire.Index
	Format string `max:"format"`
	Sum    string `max:"sum"` // SHA-256, in hexadecimal
}

// serve answers the request q, which the node with the id from has sent. A node takes part in one
// round at a time. c.latest is this node's session in the latest round that it has joined, or nil
// before the first.
func (c *Checker) serve(ctx context.Context, from wire.NodeID, q request) (reply, error) {
	replica, here := c.cfg.Node.Replica(q.Group)
	current := c.latest.Load()
	inRound := current != nil && current.leader == from && current.group == q.Group && current.round == q.Round
	if c.off() {
		return reply{Status: unable}, nil
	}
	if !here || replica.Leader != from {
		// This node has no replica of the group, or does not know the sender as its leader. If the
		// sender has begun the current round, cancel that round by ending it without votes.
		if inRound {
			current.end(nil)
		}
		return reply{Status: unable}, nil
	}

	// Outside the current round, stepPoll and stepEnd are late requests, and are ignored.
	var r reply
	switch {
	case q.Step == stepAsk:
		r.Status = c.statusOf(q.Group)
	case q.Step == stepBegin:
		r.Status = c.begin(ctx, from, &q)
	case q.Step == stepPoll && inRound:
		r = current.poll(ctx, c.cfg.ElectionTimeout)
	case q.Step == stepEnd && inRound:
		current.end(q.Votes)
	}
	return r, nil
}

// call sends a request to one member. If the call fails in any way, the reply has the
// status unable.
func (c *Checker) call(ctx context.Context, to wire.NodeID, q request) reply {
	ctx, cancel := context.WithTimeout(ctx, c.electionTimeouts(callTimeoutElections))
	defer cancel()
	r, _ := service.Call(ctx, c.cfg.Node, to, q) // r is zero after an error
	return r
}
