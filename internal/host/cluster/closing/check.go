package closing

import (
	"context"
	"slices"
	"time"

	"flotilla/internal/util/backoff"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/voters"
	"flotilla/raft/wire"
)

// checkService asks a node whether its replica of a group is in service.
var checkService = peerrpc.NewService("flotilla.closable", peerrpc.GroupID, peerrpc.Empty)

// checkHere answers checkService. Its errors have the codes of closeHere.
func (c *Closer) checkHere(_ context.Context, _ wire.NodeID, id wire.GroupID) (none peerrpc.None, _ error) {
	replica, isHere := c.Engine.GroupStatus(id)
	if !isHere {
		return none, &wire.Error{Code: wire.CodeUnknownGroup, Group: id}
	}
	c.Engine.ExpectClosing(id)
	return none, recode(id, replica.Err)
}

// Check returns nil if Close can be expected to succeed, and changes nothing. That is so if a
// majority of the voters of group id is in service and in reach, or if the group can never take a
// write again. Otherwise a majority may be serving out of reach, and the error has CodeUnsafe. It
// implements steward.Config.CheckClosable.
//
// Like Close, it lets the replicas use the reserve of a full disk for a while. Otherwise the seal
// of a deletion would wait for space, and cost the group its leader.
func (c *Closer) Check(ctx context.Context, id wire.GroupID) error {
	ctx, cancel := c.withTimeout(ctx)
	defer cancel()
	var failure closeFailure
	delays := backoff.New(time.Millisecond, c.Heartbeat)
	for {
		isClosable, stateless := c.askIfClosable(ctx, id)
		if isClosable {
			return nil
		}
		failure.stateless = failure.stateless || stateless
		if !pauseBeforeRound(ctx, delays.Next()) {
			return failure.asError(id)
		}
	}
}

// askIfClosable is one round of Check. hasStateless says that a member waits for a peer's state.
func (c *Closer) askIfClosable(ctx context.Context, id wire.GroupID) (isClosable, hasStateless bool) {
	ctx, cancel := context.WithTimeout(ctx, 2*c.ElectionTimeout)
	defer cancel()
	entry, _ := c.View().FindGroup(id)
	if entry.Name == "" {
		return true, false // Another deletion was first.
	}

	members := membersToAsk(&entry)
	inService := map[wire.NodeID]bool{}
	isSilent := func(n wire.NodeID) voters.Facts { return voters.Facts{Down: !inService[n]} }
	outOfService := map[wire.NodeID]bool{}
	stateless := 0
	for a := range checkService.Each(ctx, c.Peers, members, id) {
		switch code := wire.CodeOf(a.Err); {
		case a.Err == nil:
			inService[a.Node] = true
		case code == wire.CodeConflict:
			stateless++
		case code == wire.CodeQuarantined && slices.Contains(entry.Members.Voters, a.Node):
			outOfService[a.Node] = true
		}
		if voters.Count(entry.Members.Voters, isSilent).HasQuorum() {
			return true, false
		}
	}
	noneServes := len(outOfService)+stateless == len(members)
	return noneServes || hasLostMajority(&entry, outOfService), stateless > 0
}
