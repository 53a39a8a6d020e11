package hashcheck

import (
	"context"

	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/format/record"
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

// service carries the steps of a round, in which a group's leader has all members hash their state
// and compare the hashes. A node whose version lacks the service refuses the call, and so takes
// no part.
var service = peerrpc.NewService(
	"flotilla.check",
	peerrpc.Record[request](&codec, protocol),
	peerrpc.Record[reply](&codec, protocol),
)

// step is what a request asks of a member. The package comment describes the steps.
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

// memberStatus is the status that a member reports.
type memberStatus uint8

const (
	unable  memberStatus = iota // it takes no part, or no further part
	checked                     // after stepAsk: nothing has changed since its last check
	due                         // after stepAsk: it needs a check
	busy                        // after stepBegin: its node is in another round
	working                     // after stepBegin and stepPoll
	hashed                      // after stepPoll: the reply has its vote
)

type reply struct {
	Status memberStatus
	// Bytes is how much state the member has hashed so far.
	Bytes uint64
	Vote  vote
}

// vote is the hash of one replica's state.
type vote struct {
	Node   wire.NodeID
	Index  wire.Index
	Format string `max:"format"`
	Sum    string `max:"sum"` // SHA-256, in hexadecimal
}

// serve answers a request from the node from. If the replica here does not know that node as its
// leader, the request can only cancel the round that the node had begun.
func (c *Checker) serve(ctx context.Context, from wire.NodeID, q request) (reply, error) {
	var r reply
	replica, here := c.cfg.Node.Replica(q.Group)
	s := c.current.Load()
	inRound := s != nil && s.leader == from && s.group == q.Group && s.round == q.Round
	switch {
	case c.off():
		// This node takes no part in checks. The zero reply has the status unable.
	case !here || replica.Leader != from:
		if inRound {
			s.end(nil)
		}
	case q.Step == stepAsk:
		r.Status = c.statusOf(q.Group)
	case q.Step == stepBegin:
		r.Status = c.begin(ctx, from, &q)
	case !inRound: // a late request
	case q.Step == stepPoll:
		r = s.poll(ctx, c.cfg.ElectionTimeout)
	case q.Step == stepEnd:
		s.end(q.Votes)
	}
	return r, nil
}

// call sends a request to one member. If the call fails in any way, the reply has the
// status unable.
func (c *Checker) call(ctx context.Context, to wire.NodeID, q request) reply {
	ctx, cancel := context.WithTimeout(ctx, c.elections(callElections))
	defer cancel()
	r, _ := service.Call(ctx, c.cfg.Node, to, q) // after an error it is zero
	return r
}
