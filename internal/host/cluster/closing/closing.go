// Package closing ends a group with a last entry in its own log, before the catalog deletes it.
// Otherwise replicas that are cut off from group 0 could go on acknowledging writes to a deleted
// group (internal/host/steward/DESIGN.md#closing-a-group).
package closing

import (
	"context"
	"errors"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/internal/util/backoff"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/multiraft"
	"flotilla/raft/voters"
	"flotilla/raft/wire"
)

// closeElections is how long Close tries to close a group, in election timeouts.
const closeElections = 4

// service is the call between nodes that asks a group's leader to close the group.
var service = peerrpc.NewService("flotilla.close", peerrpc.GroupID, peerrpc.Empty)

// Engine is the part of multiraft.Engine that a Closer uses. CloseGroup closes a group that this
// node leads.
type Engine interface {
	CloseGroup(context.Context, wire.GroupID) error
	GroupStatus(wire.GroupID) (multiraft.GroupStatus, bool)
	ExpectClosing(wire.GroupID)
}

// Closer closes groups from any node. All fields are required, and the methods are safe for
// concurrent use.
type Closer struct {
	Heartbeat, ElectionTimeout time.Duration
	Engine                     Engine
	Peers                      peerrpc.Caller
	View                       func() *catalog.View
}

// Serve registers the handlers with which this node answers the Closers of all nodes.
func (c *Closer) Serve(at peerrpc.Server) {
	service.Serve(at, c.closeHere)
	checkService.Serve(at, c.checkHere)
}

// closeHere closes group id if this node leads it. It gives its errors the codes that askToClose
// tells apart.
func (c *Closer) closeHere(ctx context.Context, _ wire.NodeID, id wire.GroupID) (none peerrpc.None, _ error) {
	if id == wire.MetadataGroup {
		return none, &wire.Error{Code: wire.CodeBadRequest, Group: id}
	}
	return none, recode(id, c.Engine.CloseGroup(ctx, id))
}

// recode returns the error of the replica of group id with the code that a Closer expects for it.
func recode(id wire.GroupID, err error) error {
	// The replica has lost its state. askToClose recognizes that by CodeConflict.
	if errors.Is(err, multiraft.ErrNoState) {
		return &wire.Error{
			Code:   wire.CodeConflict,
			Group:  id,
			Detail: "the replica waits for the state of a peer",
		}
	}
	// The replica is out of service, but only for a while (multiraft.Passing). askToClose would
	// take CodeQuarantined for a permanent fault, so use another code.
	if multiraft.Passing(err) && wire.CodeOf(err) == wire.CodeQuarantined {
		return &wire.Error{
			Code:   wire.CodeStorage,
			Group:  id,
			Detail: "the replica is being reopened",
		}
	}
	return err
}

// Close closes group id, and returns nil once the catalog may delete it. It implements
// steward.Config.Close.
//
// Only the group's leader can close it, and this node may not know the leader. So Close asks all
// members, in rounds, until one succeeds or the time is up.
//
// A group that can never take a write again may be deleted unclosed. A replica is out of service
// (quarantined) after a permanent fault, and stateless while it waits for a peer to send it the
// group's state. No write is possible if the voters that are out of service leave no majority, or
// if every member is out of service or stateless.
func (c *Closer) Close(ctx context.Context, id wire.GroupID) error {
	ctx, cancel := c.withTimeout(ctx)
	defer cancel()
	var failure closeFailure
	delays := backoff.New(time.Millisecond, c.Heartbeat)
	for {
		round := c.askToClose(ctx, id)
		failure.uncertain = failure.uncertain || round.uncertain
		failure.stateless = failure.stateless || round.stateless
		switch entry, _ := c.View().FindGroup(id); {
		case round.closed || round.neverWritable:
			return nil
		case entry.Deleted || c.View().Swept(id):
			// The group is deleted already. Swept means that it was deleted so long ago that the
			// catalog has dropped its entry.
			return nil
		}
		if !pauseBeforeRound(ctx, delays.Next()) {
			return failure.asError(id)
		}
	}
}

// withTimeout bounds the rounds of one call.
func (c *Closer) withTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	timeout := closeElections * c.ElectionTimeout
	if deadline, ok := ctx.Deadline(); ok {
		// Use four fifths of the caller's time, which leaves time to return the reason for a
		// failure.
		timeout = min(timeout, time.Until(deadline)*4/5)
	}
	return context.WithTimeout(ctx, timeout)
}

// pauseBeforeRound sleeps for delay, and reports whether there is time for another round. It gives
// up if ctx's deadline is near, because a round that is cut short would leave its outcome unknown.
func pauseBeforeRound(ctx context.Context, delay time.Duration) bool {
	deadline, _ := ctx.Deadline()
	if time.Until(deadline) < 2*delay {
		return false
	}
	return syncutil.Sleep(ctx, delay) == nil
}

// closeFailure collects what the rounds of one Close have found out about why it fails.
type closeFailure struct {
	// uncertain says that some member may have closed the group without confirming it.
	uncertain bool
	// stateless says that some member was waiting for a peer to send it the group's state.
	stateless bool
}

// asError returns the error that tells the operator why group id is not closed, and what to do.
func (f closeFailure) asError(id wire.GroupID) error {
	next := "bring its nodes back; if they are lost for good, `flotilla cluster recover` or Host.Recover continues " +
		"from a surviving replica, while --unsafe-force erases that too"
	if f.stateless {
		next = "a replica has lost its state: make all nodes reachable and let transfers finish; if that does " +
			"not help, " + next
	}
	if f.uncertain {
		return &wire.Error{
			Code:   wire.CodeUnknownOutcome,
			Group:  id,
			Detail: "no quorum has confirmed the deletion, which may still take effect: " + next,
		}
	}

	// Without a leader, nobody can tell whether the closing entry of an earlier request is
	// committed.
	const earlier = "an earlier deletion with an unknown outcome may have closed it already, and then finishes when a quorum is back; "
	return &wire.Error{
		Code:   wire.CodeUnsafe,
		Group:  id,
		Detail: "it has no leader, and unreachable replicas could keep accepting writes; " + earlier + next,
	}
}

// closeRound is what the members of a group have answered to a request to close it.
type closeRound struct {
	closed bool
	// neverWritable says that the group can never take a write again; see Close.
	neverWritable bool
	// stateless says that a member is out of service until a peer sends it a state.
	stateless bool
	// uncertain says that some member may have closed the group without confirming it.
	uncertain bool
}

// askToClose asks all members in parallel to close the group, so that a silent one delays nothing.
// It sums up their answers.
func (c *Closer) askToClose(ctx context.Context, id wire.GroupID) (round closeRound) {
	ctx, cancel := context.WithTimeout(ctx, 2*c.ElectionTimeout)
	defer cancel()
	entry, _ := c.View().FindGroup(id)
	members := membersToAsk(&entry)
	voting := entry.Members.Voters
	outOfService := map[wire.NodeID]bool{}
	stateless := 0
	for a := range service.Each(ctx, c.Peers, members, id) {
		switch code := wire.CodeOf(a.Err); {
		case a.Err == nil:
			round.closed = true
			cancel()
		case code == wire.CodeQuarantined && slices.Contains(voting, a.Node):
			outOfService[a.Node] = true
		case code == wire.CodeConflict:
			// The member has no state. Only closeHere returns this code; a proposal never does.
			stateless++
		case code == wire.CodeUnknownOutcome:
			round.uncertain = true
		}
	}

	round.stateless = stateless > 0
	noneServes := len(members) > 0 && len(outOfService)+stateless == len(members)
	round.neverWritable = noneServes || hasLostMajority(&entry, outOfService)
	return round
}

// membersToAsk returns the members that the group has reported to the catalog, and the voters that
// the catalog wants it to have. Both are needed, because the report may lag behind a move.
func membersToAsk(entry *catalog.Group) []wire.NodeID {
	members := slices.Concat(entry.Members.Members(), entry.Voters)
	slices.Sort(members)
	return slices.Compact(members)
}

// hasLostMajority reports whether the voters that are out of service leave the group no majority.
// A silent voter is not assumed to be down, because it may be serving behind a partition.
func hasLostMajority(entry *catalog.Group, outOfService map[wire.NodeID]bool) bool {
	if len(outOfService) == 0 || votersAreChanging(entry) {
		return false
	}
	tally := voters.Count(entry.Members.Voters, func(n wire.NodeID) voters.Facts {
		return voters.Facts{OutOfService: outOfService[n]}
	})
	return !tally.HasQuorum()
}

// votersAreChanging reports whether a change of the group's voters is under way. The catalog learns
// of such a change late, so its list of the voters cannot be trusted then.
func votersAreChanging(entry *catalog.Group) bool {
	actual := slices.Sorted(slices.Values(entry.Members.Voters))
	wanted := slices.Sorted(slices.Values(entry.Voters))
	return entry.Members.Joint() || !slices.Equal(actual, wanted)
}
