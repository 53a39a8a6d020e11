package host

import (
	"context"

	"flotilla/internal/util/budget"
	"flotilla/quictransport"
	"flotilla/quictransport/framing"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/multiraft"
)

// inbound wraps the engine, the loop that runs all Raft groups, and is the transport's handler. It
// receives the requests that other nodes forward, and adds two things:
//   - Calls of services travel as forwarded requests too. inbound diverts them to their handlers.
//   - A large reply would hold up the other replies to the same node. So inbound "parks" such a
//     reply: it keeps the reply here, and answers with a small ticket. At the caller, outbound uses
//     the ticket to fetch the reply in chunks.
type inbound struct {
	*multiraft.Engine
	host *Host
}

var _ quictransport.ForwardStarter = inbound{}

func (in inbound) HandleForward(ctx context.Context, from NodeID, request []byte) ([]byte, error) {
	if peerrpc.IsCall(request) {
		return in.host.calls.Serve(ctx, from, request)
	}
	id := multiraft.ForwardedTo(request)
	if in.host.isHeldForward(request) {
		return nil, in.host.heldError(id)
	}
	// If the request is for a keyspace, which is a group with a name, charge its memory to that
	// keyspace's budget.
	if memory := in.host.memoryOf(id); memory != nil {
		reservation := memory.Reservation()
		defer reservation.Close() // by then a parked reply has a reservation of its own
		ctx = budget.WithCopy(ctx, reservation)
	}
	reply, err := in.Engine.HandleForward(ctx, from, request)
	return in.parkLarge(from, id, multiraft.IsForwardedWrite(request), reply, err)
}

// StartForward is the asynchronous form of HandleForward. The function that it returns cancels the
// request.
func (in inbound) StartForward(from NodeID, request []byte, done func([]byte, error)) (leave func(error)) {
	if in.host.isHeldForward(request) {
		return nil // HandleForward refuses it
	}
	id := multiraft.ForwardedTo(request)
	return in.Engine.StartForward(from, request, func(reply []byte, err error) {
		const isWrite = true // the engine starts nothing else
		done(in.parkLarge(from, id, isWrite, reply, err))
	})
}

// parkLarge parks the reply of group id if it is large, and returns the ticket in its place. It
// returns any other reply and err unchanged.
func (in inbound) parkLarge(from NodeID, id GroupID, isWrite bool, reply []byte, err error) ([]byte, error) {
	if len(reply) <= peerrpc.MaxInlineBytes {
		return reply, err
	}
	memory := in.host.memoryOf(id)
	// A parked reply is lost if this node closes before it is fetched. A query can be repeated
	// then, but the outcome of a write would be unknown. A keyspace's result is parked all the
	// same, so that it counts against the keyspace's memory and delays no other tenant.
	if memory == nil && isWrite && len(reply) <= framing.MaxBody {
		return reply, nil
	}
	if memory == nil {
		ticket, err := in.host.calls.Park(from, reply)
		if err != nil {
			// There is no room. Delaying other replies is better than losing this one.
			return reply, nil
		}
		return ticket, nil
	}
	// Count the reply against the keyspace's memory budget until it is dropped.
	reservation := memory.Reservation()
	reservation.Count(int64(len(reply)))
	return in.host.calls.ParkCounted(from, reply, reservation.Close), nil
}

// memoryOf returns the memory budget of group id, or nil if that is not a keyspace.
func (h *Host) memoryOf(id GroupID) *budget.Account {
	if h.dir.Group(id).Name == "" {
		return nil
	}
	return h.keyspaces.Memory(id)
}

// outbound wraps the transport through which the engine forwards requests. If a reply is a ticket,
// outbound fetches the parked reply, and returns that. It also holds writes back until the
// membership check after a start or a pause is over, and after a refusal.
type outbound struct {
	*quictransport.Transport
	host *Host
}

// OtherMembers tells the engine whom to ask if this node has no replica of the group in service.
func (out outbound) OtherMembers(id GroupID) []NodeID {
	return otherReplicas(out.host.View(), id)
}

func (out outbound) Forward(ctx context.Context, to NodeID, request []byte) ([]byte, error) {
	return out.ForwardUntil(ctx, context.Background(), nil, to, request)
}

// ForwardUntil forwards a request, and stops waiting for the reply as the transport's method does.
func (out outbound) ForwardUntil(
	ctx, until context.Context,
	answered <-chan struct{},
	to NodeID,
	request []byte,
) ([]byte, error) {
	if err := out.host.awaitRightToForward(ctx, until, request); err != nil {
		return nil, err
	}
	reply, err := out.Transport.ForwardUntil(ctx, until, answered, to, request)
	if peerrpc.IsTicket(reply) {
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		defer context.AfterFunc(until, func() { cancel(context.Cause(until)) })()
		return out.host.calls.Fetch(ctx, to, reply)
	}
	return reply, err
}
