package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/preflight"
	"flotilla/raft/wire"
)

// The methods in this file administer the cluster. If one returns nil, the change is committed and
// takes effect even if the node that was asked fails; Status shows its progress. Errors are *Error.
// After ErrOutcomeUnknown the change may have been made, or may still be made. After any other
// error the call has changed nothing.

// AddNode registers a node and its address, HOST:PORT, before the node joins.
func (c *Client) AddNode(ctx context.Context, id wire.NodeID, addr string) error {
	return c.adminChange(ctx, protocol.Admin{Op: protocol.OpAddNode, Node: id, Text: addr})
}

// RemoveNode takes a node out of the cluster permanently, once its replicas have moved away. It is
// refused as unsafe if a group would lose its majority.
func (c *Client) RemoveNode(ctx context.Context, id wire.NodeID) error {
	return c.adminChange(ctx, protocol.Admin{Op: protocol.OpRemoveNode, Node: id})
}

// ForceRemoveNode takes a node out of the cluster immediately. A group that loses its majority this
// way does not regain it. It is refused as unsafe if the node answers this client, and is only cut
// off from other nodes.
func (c *Client) ForceRemoveNode(ctx context.Context, id wire.NodeID) error {
	if err := c.guard(ctx, ops.ForceRemoveNode, "", preflight.Removal(id)); err != nil {
		return err
	}
	return c.adminChange(ctx, protocol.Admin{Op: protocol.OpForceRemoveNode, Node: id})
}

// DrainNode moves all leaderships and replicas away from a node, which stays a member. It does not
// check that enough other nodes are up to take the replicas.
func (c *Client) DrainNode(ctx context.Context, id wire.NodeID) error {
	return c.adminChange(ctx, protocol.Admin{Op: protocol.OpDrainNode, Node: id})
}

// DrainNodeIfSafe is like DrainNode, but is refused as unsafe if too few other nodes are up to take
// the replicas.
func (c *Client) DrainNodeIfSafe(ctx context.Context, id wire.NodeID) error {
	return c.adminChange(ctx, protocol.Admin{Op: protocol.OpDrainNode, Node: id, Text: protocol.DrainIfSafe})
}

// UndrainNode undoes DrainNode, so that the node can get replicas again. It also cancels an
// unfinished removal.
func (c *Client) UndrainNode(ctx context.Context, id wire.NodeID) error {
	return c.adminChange(ctx, protocol.Admin{Op: protocol.OpUndrainNode, Node: id})
}

// MoveNode changes the address at which the other nodes dial a node.
func (c *Client) MoveNode(ctx context.Context, id wire.NodeID, addr string) error {
	return c.adminChange(ctx, protocol.Admin{Op: protocol.OpMoveNode, Node: id, Text: addr})
}

// JoinToken returns a secret that lets one node without a certificate join within ten minutes. Only
// a node that has the CA's key can make a token. If the node that is asked first refuses with
// ErrUsage, JoinToken therefore asks every known node in turn.
func (c *Client) JoinToken(ctx context.Context) (string, error) {
	request := protocol.Admin{Op: protocol.OpJoinToken}
	r, err := c.Administer(ctx, request)
	if !errors.Is(err, ErrUsage) {
		return r.Text, err
	}

	for _, addr := range c.routes.Load().allAddrs {
		attempt, cancel := context.WithTimeoutCause(ctx, tokenTimeout, protocol.NoAnswer(tokenTimeout))
		q := &protocol.Request{Kind: protocol.KindAdmin, Admin: request}
		// uncertain says that this node may have made a token, although no answer came. JoinToken
		// then reports an unknown outcome, unless a later node returns a token.
		r, uncertain, refused := c.try(attempt, c.peer(addr), wire.MetadataGroup, q)
		cancel()
		if refused == nil && r.Kind == protocol.ReplyAdmin {
			return r.Text, nil
		}
		if uncertain {
			err = uncertainChange(request.Op.Action(), refused)
		}
	}
	return "", err
}

// CreateGroup creates a group with replicas on the nodes voters, or on the nodes with the fewest
// replicas if voters is empty. kind names the group's state machine, or is "" for the default.
func (c *Client) CreateGroup(ctx context.Context, kind string, voters []wire.NodeID) (wire.GroupID, error) {
	r, err := c.Administer(ctx, protocol.Admin{
		Op:     protocol.OpCreateGroup,
		Text:   kind,
		Voters: voters,
	})
	return r.Group, err
}

// DeleteGroup deletes a group permanently. It fails while keys are routed to the group.
func (c *Client) DeleteGroup(ctx context.Context, id wire.GroupID) error {
	return c.adminChange(ctx, protocol.Admin{Op: protocol.OpDeleteGroup, Group: id})
}

// ForceDeleteGroup deletes a group that has no majority, which DeleteGroup refuses as unsafe.
// Replicas that run but are cut off may go on acknowledging writes, and these are lost.
// It is refused too if such a replica answers this client.
func (c *Client) ForceDeleteGroup(ctx context.Context, id wire.GroupID) error {
	if err := c.guard(ctx, ops.ForceDeleteGroup, "", preflight.GroupDeletion(id)); err != nil {
		return err
	}
	return c.adminChange(ctx, protocol.Admin{Op: protocol.OpForceDeleteGroup, Group: id})
}

// TransferLeader hands the leadership of a group to another of its voters.
func (c *Client) TransferLeader(ctx context.Context, id wire.GroupID, to wire.NodeID) error {
	return c.adminChange(ctx, protocol.Admin{Op: protocol.OpTransfer, Group: id, Node: to})
}

// Administer sends any protocol.AdminOp and retries until a node answers. The methods above are
// shorthands for it.
//
// If a try fails in such a way that it may have been carried out, its outcome is unknown. An
// operation that is not safe to repeat then ends with ErrOutcomeUnknown. Any other is sent again,
// and ends with ErrOutcomeUnknown unless a later try succeeds. If the node is too old for the
// operation, the error is ErrUsage.
func (c *Client) Administer(ctx context.Context, a protocol.Admin) (protocol.Reply, error) {
	q := protocol.Request{Kind: protocol.KindAdmin, Admin: a}
	r, err := c.change(ctx, &q, protocol.ReplyAdmin)
	q.Op().NoteOutcome(ctx, err)
	return r, err
}

// adminChange is Administer for an operation without a result.
func (c *Client) adminChange(ctx context.Context, a protocol.Admin) error {
	_, err := c.Administer(ctx, a)
	return err
}

// change sends q until a node answers with a reply of the kind want. q is an administrative
// operation, or a command (KindCommand) that the node runs for the caller.
//
// A try has an unknown outcome if it has failed but may have been carried out, for example because
// the answer was lost. What follows depends on the operation:
//   - If it is not safe to repeat, change gives up.
//   - If it is repeatable, it is sent again. If that never succeeds, the outcome stays unknown even
//     after a clear refusal, because the earlier try may have taken effect.
//   - A command that only reads is sent again too, and its outcome never counts as unknown.
//
// uncertainChange makes the error for an unknown outcome, and noEffectError that for a call that
// has certainly changed nothing.
func (c *Client) change(ctx context.Context, q *protocol.Request, want protocol.Kind) (protocol.Reply, error) {
	// operation describes the request. op, its Action, names it in errors.
	operation := q.Op()
	delay := newBackoff()
	op := operation.Action
	readOnly := q.Kind == protocol.KindCommand && operation.Retry == ops.Read
	var uncertain error // the error of the first try that may have been carried out
	for {
		peer := c.adminPeer(&q.Admin)
		r, unknown, err := c.try(ctx, peer, wire.MetadataGroup, q)
		if q.Kind == protocol.KindCommand && lacksCommand(&r) {
			// The node is too old to know the command, but another node may be newer.
			peer, r, unknown, err = c.tryNewerNodes(ctx, peer, q)
		}

		switch {
		case err == nil && r.Kind == want:
			if !readOnly {
				// The next Status asks this node, which is sure to have applied the change.
				c.lastChangePeer.Store(peer)
			}
			return r, nil
		case err == nil && readOnly:
			// In this case and the next, the node has answered with the wrong kind of reply.
			return protocol.Reply{}, noEffectError(op, nil, errUnexpected)
		case err == nil:
			return protocol.Reply{}, uncertainChange(op, errUnexpected)
		case unknown && !operation.Repeatable():
			return protocol.Reply{}, uncertainChange(op, err)
		case unknown && !readOnly && uncertain == nil:
			uncertain = err
		}

		mayHaveChanged := uncertain != nil
		giveUp := c.awaitRetry(ctx, wire.MetadataGroup, &delay, err)
		if giveUp == nil && !mayHaveChanged {
			giveUp = awaitCloseDeadline(ctx, err)
		}
		if giveUp != nil {
			return protocol.Reply{}, failedChange(op, uncertain, giveUp)
		}
	}
}

// awaitCloseDeadline returns nil if ctx leaves enough time for another try. Otherwise it waits
// until ctx ends, and returns that together with last, the error of the last try. A try that the
// deadline cuts off would turn a clear refusal into an unknown outcome.
func awaitCloseDeadline(ctx context.Context, last error) error {
	deadline, ok := ctx.Deadline()
	if !ok || time.Until(deadline) >= minTryTime {
		return nil
	}
	<-ctx.Done()
	return wrapEnd(ctx, context.Cause(ctx), last)
}

// failedChange returns the error of a change that is given up because of giveUp. uncertain is the
// error of the first try that may have been carried out, or nil if there was no such try.
func failedChange(op string, uncertain, giveUp error) error {
	switch {
	case uncertain == nil:
		return noEffectError(op, nil, giveUp)
	case errors.Is(giveUp, uncertain): // the final error already includes that of the uncertain try
		return uncertainChange(op, giveUp)
	default:
		return uncertainChange(op, fmt.Errorf("%w; a later try: %w", uncertain, giveUp))
	}
}

// adminPeer chooses the node to which the operation a is sent. Most operations can go to any node.
// A local one must go to a.Node itself, and adminPeer returns nil if the address of that node is
// not known.
func (c *Client) adminPeer(a *protocol.Admin) *peer {
	if !a.Op.Local() {
		return c.anyPeer()
	}
	return c.peerOf(a.Node)
}
