// Package peerrpc carries calls of named services between nodes.
//
// The transport divides its traffic into lanes, and has no lane for such calls. They use its
// forward lane, on which nodes pass clients' writes and queries to each other, and are disguised as
// queries (see envelope).
//
// The calls must not crowd out the clients' requests. So the calls to each peer have a budget of
// their own, and a large reply is not sent whole. The serving node "parks" it, which means that it
// keeps the reply in memory, and answers with a ticket. The caller uses the ticket to fetch the
// reply in chunks. FORMAT.md describes the encoding.
//
// Exchange sends and serves calls as plain bytes. The rest of flotilla declares each call as a
// Service, which adds Go types for the request and the reply.
package peerrpc

import (
	"bytes"
	"context"
	"fmt"
	"sync"

	"flotilla/internal/util/guard"
	"flotilla/internal/util/readahead"
	"flotilla/raft/wire"
)

const (
	// PerPeer is the most calls that may be under way to one peer. The transport must allow that
	// many requests in addition to the clients' forwarded ones.
	PerPeer = 4096
	// bytesPerPeer bounds the total size of the requests of those calls. It is a quarter of what
	// the transport allows for one peer.
	bytesPerPeer = 2 << 20
	// MaxRequest is the greatest size of one request, and maxService the greatest length of a
	// service's name.
	MaxRequest = 1 << 20
	maxService = 64
)

// queryKind is the kind of a forwarded request that is a query.
const queryKind = 2

// envelope is the prefix of every encoded call. A forwarded request is the array [group, kind,
// payload], and envelope holds all that precedes the payload. A call looks like this:
//
//	[wire.MaxNumber, queryKind, the encoded array [service, request]]
//
// No cluster has a group with the number wire.MaxNumber. So a release that does not know calls
// refuses them harmlessly, as queries for an unknown group.
var envelope = wire.AppendUint(wire.AppendUint(wire.AppendArray(nil, 3), wire.MaxNumber), queryKind)

// Func has two uses. It is the type of a service's handler, for which peer is the node that calls.
// It is also the type of the function that sends a request over the transport, for which peer is
// the node to ask.
type Func = func(ctx context.Context, peer wire.NodeID, request []byte) ([]byte, error)

// Exchange makes and serves the calls of one node. It is safe for concurrent use.
type Exchange struct {
	// Guard handles the panics of handlers. It may be set before the first call.
	Guard *guard.Guard

	self     wire.NodeID
	forward  Func
	services sync.Map // maps a service's name to its handler, a Func
	parked   parkedReplies

	mu    sync.Mutex
	peers map[wire.NodeID]*budget
}

// budget counts the calls that are under way to one peer, and the bytes of their requests.
type budget struct {
	calls, bytes int
	chunks       *readahead.Gate // bounds the chunks that are being fetched
}

// New returns the exchange of node self, which sends its requests through forward.
func New(self wire.NodeID, forward Func) *Exchange {
	x := &Exchange{self: self, forward: forward, peers: map[wire.NodeID]*budget{}}
	x.parked.replies = map[uint64]*parkedReply{}
	return x
}

// Handle sets the handler of a service.
func (x *Exchange) Handle(service string, handler Func) { x.services.Store(service, handler) }

// Call sends request to a service of the node to, and returns the reply.
func (x *Exchange) Call(ctx context.Context, to wire.NodeID, service string, request []byte) ([]byte, error) {
	switch {
	case service == chunkService || len(service) > maxService:
		return nil, &wire.Error{
			Code:   wire.CodeBadRequest,
			Detail: fmt.Sprintf("the name of a service has 1 to %d bytes", maxService),
		}
	case len(request) > MaxRequest:
		return nil, &wire.Error{
			Code:   wire.CodeTooLarge,
			Detail: fmt.Sprintf("a call of %d bytes, %d at most", len(request), MaxRequest),
		}
	case to == x.self:
		return x.run(ctx, to, service, request)
	}

	b := x.budgetOf(to)
	if !x.reserve(b, 1, len(request)) {
		return nil, &wire.Error{
			Code:   wire.CodeOverloaded,
			Detail: fmt.Sprintf("too many calls to node %d are under way", to),
		}
	}
	defer x.release(b, len(request))

	reply, err := x.forward(ctx, to, encode(service, request))
	// If a refusal names the envelope's group, the peer took the call for a real query. Its release
	// does not know calls.
	if refused, ok := err.(*wire.Error); ok && refused.Group == wire.MaxNumber {
		return nil, noService(to, service)
	}
	if err != nil {
		return nil, err
	}
	// A small reply follows the byte inlineTag. Any other answer is the ticket for a large reply.
	if inline, ok := bytes.CutPrefix(reply, []byte{inlineTag}); ok {
		return inline, nil
	}
	return x.Fetch(ctx, to, reply)
}

func (x *Exchange) budgetOf(peer wire.NodeID) *budget {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.peers[peer] == nil {
		chunks := readahead.NewGate(chunksPerPeer*chunkBytes, maxChunksPerPeer*chunkBytes)
		x.peers[peer] = &budget{chunks: chunks}
	}
	return x.peers[peer]
}

// reserve adds calls and bytes to b, unless that would exceed its limits, and reports whether it
// did. Negative numbers release a reservation.
func (x *Exchange) reserve(b *budget, calls, bytes int) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	if b.calls+calls > PerPeer || b.bytes+bytes > bytesPerPeer {
		return false
	}
	b.calls += calls
	b.bytes += bytes
	return true
}

// release gives back what reserve has taken for one call with a request of this size.
func (x *Exchange) release(b *budget, bytes int) { x.reserve(b, -1, -bytes) }

func encode(service string, request []byte) []byte {
	call := wire.AppendBytes(wire.AppendString(wire.AppendArray(nil, 2), service), request)
	return wire.AppendBytes(bytes.Clone(envelope), call)
}

// IsCall reports whether a request on the forward lane is a call, which Serve must handle.
func IsCall(request []byte) bool { return bytes.HasPrefix(request, envelope) }

// Serve answers a peer's call.
func (x *Exchange) Serve(ctx context.Context, from wire.NodeID, encoded []byte) ([]byte, error) {
	outer := wire.NewReader(bytes.TrimPrefix(encoded, envelope))
	r := wire.NewReader(outer.Bytes())
	r.Array(2)
	service, request := r.String(maxService), r.Bytes()
	if outer.Done() != nil || r.Done() != nil {
		return nil, &wire.Error{Code: wire.CodeBadRequest, Detail: "the call cannot be read"}
	}
	// chunkService is reserved for fetching the chunks of a parked reply.
	if service == chunkService {
		return x.parked.chunk(from, request)
	}

	reply, err := x.run(ctx, from, service, request)
	switch {
	case err != nil:
		return nil, err
	case len(reply) > MaxInlineBytes:
		return x.Park(from, reply)
	}
	return append([]byte{inlineTag}, reply...), nil
}

// run calls the handler of a service. A panic in the handler fails only this call.
func (x *Exchange) run(
	ctx context.Context,
	from wire.NodeID,
	service string,
	request []byte,
) (reply []byte, err error) {
	handler, ok := x.services.Load(service)
	if !ok {
		return nil, noService(x.self, service)
	}
	// Guard.Recover logs a panic and turns it into an error. guard.Call also returns an error if
	// the handler calls runtime.Goexit.
	err = guard.Call(func() (err error) {
		defer x.Guard.Recover(guard.NoGroup, "the call "+service, &err)
		reply, err = handler.(Func)(ctx, from, request)
		return err
	})
	// Only an error with a wire.Code can be sent to the caller. An error without one does not say
	// whether the handler had an effect, so it becomes CodeUnknownOutcome.
	if err != nil && wire.CodeOf(err) == 0 {
		return nil, &wire.Error{Code: wire.CodeUnknownOutcome, Detail: err.Error()}
	}
	return reply, err
}

func noService(node wire.NodeID, service string) error {
	return &wire.Error{Code: wire.CodeUnreachable, Detail: fmt.Sprintf("node %d does not serve %q", node, service)}
}
