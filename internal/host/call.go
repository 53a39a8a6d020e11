package host

import (
	"context"

	"flotilla/quictransport/peerrpc"
)

// Handle sets the handler of a service that nodes reach with Call.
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
// the reply.
func (h *Host) Call(ctx context.Context, node NodeID, service string, request []byte) ([]byte, error) {
	return h.calls.Call(ctx, node, service, request)
}

// Call is like Host.Call, but chooses the node itself, among the other members of the group.
func (g *Group) Call(ctx context.Context, service string, request []byte) ([]byte, error) {
	reply, err := tryOtherMembers(g, func(at NodeID) ([]byte, error) {
		return g.host.Call(ctx, at, service, request)
	})
	// confirmUnknown turns CodeUnknownGroup into a retryable error if the group does exist.
	return reply, g.confirmUnknown(ctx, err)
}

// openCalls sets up h.calls, which sends and serves calls. It registers the services that tell how
// far this node's replica of a group has got, and what its log holds.
func (h *Host) openCalls(context.Context) error {
	h.calls = peerrpc.New(h.NodeID(), h.transport.Forward)
	h.calls.Guard = h.guard
	positionService.Serve(h.calls, h.servePosition)
	catchUpService.Serve(h.calls, h.serveCatchUp)
	changesService.Serve(h, h.serveChanges)
	return nil
}
