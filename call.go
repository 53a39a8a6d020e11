package flotilla

import (
	"context"

	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/util/budget"
	"flotilla/quictransport"
	"flotilla/raft/multiraft"
)

// Handle sets the handler of a service that nodes reach with Call. Names that begin with
// "flotilla." are reserved. Each call runs in a goroutine of its own. It may block, but must return
// soon after ctx ends: the caller has left then, or a node is closing. The reply must not change
// afterwards.
func (h *Host) Handle(service string, handler func(ctx context.Context, from NodeID, request []byte) ([]byte, error)) {
	h.calls.Handle(service, func(ctx context.Context, from NodeID, request []byte) ([]byte, error) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		// Cancel the handler's context when this node closes. The deferred call unregisters
		// that again.
		defer context.AfterFunc(h.ctx, cancel)()
		return handler(ctx, from, request)
	})
}

// Call sends a request of up to 1 MiB to a service of a node, which may be this one, and returns
// the reply. The epoch fence checks the request like a forwarded write. Up to 4,096 calls to one
// node may be under way. However long they take, they leave capacity for forwarded writes.
//
// Errors are *Error: CodeUnreachable if the node is not connected or lacks the service, the
// handler's own if it is an *Error, and CodeUnknownOutcome if the handler failed otherwise or no
// reply came.
func (h *Host) Call(ctx context.Context, node NodeID, service string, request []byte) ([]byte, error) {
	return h.calls.Call(ctx, node, service, request)
}

// Call is Host.Call at another node that is a member of the group. After CodeUnknownGroup, or a
// retryable error that rules out an effect, it asks the leader that the error names or the
// next member.
func (g *Group) Call(ctx context.Context, service string, request []byte) ([]byte, error) {
	reply, err := tryOtherMembers(g, func(at NodeID) ([]byte, error) {
		return g.host.Call(ctx, at, service, request)
	})
	return reply, g.confirmUnknown(ctx, err)
}

func (h *Host) openCalls(context.Context) error {
	h.calls = peerrpc.New(h.identity.NodeID, h.transport.Forward)
	h.calls.Guard = h.guard
	positionService.Serve(h.calls, h.servePosition)
	return nil
}

// inbound is the engine as the transport sees it. Calls of services travel as forwarded requests
// too, so it diverts them to their handlers. It also keeps the large replies of keyspaces until the
// caller fetches them (see parkLarge).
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
	// Charge a request to a keyspace (a group with a name) to that keyspace's memory budget.
	if memory := in.host.cfg.KeyspaceMemory; memory != nil && in.host.catalogGroup(id).Name != "" {
		reservation := memory(id).Reservation()
		defer reservation.Close() // by then a parked reply has a reservation of its own
		ctx = budget.WithCopy(ctx, reservation)
	}
	reply, err := in.Engine.HandleForward(ctx, from, request)
	return in.parkLarge(from, id, reply, err)
}

func (in inbound) StartForward(from NodeID, request []byte, done func([]byte, error)) (leave func(error)) {
	if !in.host.cfg.Keyspaces { // without keyspaces nothing is parked, so save the allocation
		return in.Engine.StartForward(from, request, done)
	}
	id := multiraft.ForwardedTo(request)
	return in.Engine.StartForward(from, request, func(reply []byte, err error) {
		done(in.parkLarge(from, id, reply, err))
	})
}

// parkLarge stores ("parks") a keyspace's large reply, and returns a ticket with which the caller
// fetches it.
func (in inbound) parkLarge(from NodeID, id GroupID, reply []byte, err error) ([]byte, error) {
	// Only a keyspace's replies are parked. Requests to other groups may come from a version that
	// knows no tickets.
	if len(reply) <= peerrpc.MaxInlineBytes || in.host.catalogGroup(id).Name == "" {
		return reply, err
	}
	if in.host.cfg.KeyspaceMemory == nil {
		return in.host.calls.Park(from, reply)
	}
	// Count the reply against the keyspace's memory budget until it is dropped.
	reservation := in.host.cfg.KeyspaceMemory(id).Reservation()
	reservation.Count(int64(len(reply)))
	return in.host.calls.ParkCounted(from, reply, reservation.Close), nil
}

// outbound is the transport as the engine sees it. It fetches parked replies.
type outbound struct {
	*quictransport.Transport
	calls *peerrpc.Exchange
}

func (out outbound) Forward(ctx context.Context, to NodeID, request []byte) ([]byte, error) {
	return out.ForwardUntil(ctx, context.Background(), to, request)
}

func (out outbound) ForwardUntil(ctx, until context.Context, to NodeID, request []byte) ([]byte, error) {
	reply, err := out.Transport.ForwardUntil(ctx, until, to, request)
	if peerrpc.IsTicket(reply) {
		return out.calls.Fetch(ctx, to, reply)
	}
	return reply, err
}
