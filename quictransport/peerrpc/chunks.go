package peerrpc

import (
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	memory "flotilla/internal/util/budget"
	"flotilla/internal/util/readahead"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// All calls between two nodes share the transport's forward lanes. A large reply would hold up the
// others in its lane. So it is "parked": kept for a short time at the node that made it. The caller
// gets a ticket in its place, which has a random number and the reply's size. With that number it
// fetches the reply chunk by chunk, and other replies can pass between the chunks.
const (
	// MaxInlineBytes is the size up to which a reply should be sent directly ("inline"). A larger
	// one is worth parking.
	MaxInlineBytes = 16 << 10
	// chunkBytes is the size of every chunk but a reply's last. Callers rely on it to ask for
	// several at a time, so it must not change.
	chunkBytes = 256 << 10
	// A node fetches chunksPerPeer chunks from one peer at a time, so that little queues in front
	// of other replies. It fetches up to maxChunksPerPeer while they form no queue. Those are half
	// of what the peer's transport may hold for this node. A short chunk counts by its size.
	chunksPerPeer    = 4
	maxChunksPerPeer = 16
	// maxParked bounds the total size of the replies that Park keeps. A single reply may be larger.
	maxParked = 512 << 20
	// parkedTTL is how long a reply waits for the next fetch.
	parkedTTL = 10 * time.Second
	// A request for a chunk is tried up to fetchTries times, fetchBackoff apart, if it is refused
	// for a passing reason: the lane is full, or this node has yet to learn of group 0's new leader
	// (a stale epoch).
	fetchTries   = 20
	fetchBackoff = 50 * time.Millisecond

	// The first byte of a reply is inlineTag if the reply itself follows, and ticketTag if a ticket
	// follows. No msgpack value begins with ticketTag, so an untagged msgpack reply cannot be taken
	// for a ticket either.
	inlineTag = 0xc0
	ticketTag = 0xc1
	// chunkService is the name of the service that returns a chunk. Its request is [ticket number,
	// offset].
	chunkService = ""
)

// parkedReplies holds the replies that wait to be fetched, by ticket number.
type parkedReplies struct {
	mu      sync.Mutex
	replies map[uint64]*parkedReply
	bytes   int
}

type parkedReply struct {
	caller wire.NodeID
	data   []byte
	expiry *time.Timer
	onDrop func() // called under parkedReplies.mu
}

// Park keeps reply for caller, and returns the ticket to send in its place.
func (x *Exchange) Park(caller wire.NodeID, reply []byte) ([]byte, error) {
	p := &x.parked
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.bytes > 0 && len(reply) > maxParked-p.bytes {
		return nil, &wire.Error{Code: wire.CodeUnknownOutcome, Detail: "the call was executed, " +
			"but there is no room for the reply"}
	}
	p.bytes += len(reply)
	return p.add(caller, reply, func() { p.bytes -= len(reply) }), nil
}

// ParkCounted is like Park, for a reply whose memory already counts against a keyspace's budget.
// Such a reply does not count against maxParked, so it never causes another reply to be refused.
// onDrop is called when the reply is dropped, and must not block.
func (x *Exchange) ParkCounted(caller wire.NodeID, reply []byte, onDrop func()) []byte {
	p := &x.parked
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.add(caller, reply, onDrop)
}

// add parks a reply and returns its ticket. The caller holds mu.
func (p *parkedReplies) add(caller wire.NodeID, reply []byte, onDrop func()) []byte {
	number := rand.Uint64() // random, because a counter would repeat its tickets after a restart
	expiry := time.AfterFunc(parkedTTL, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.drop(number)
	})
	p.replies[number] = &parkedReply{caller: caller, data: reply, expiry: expiry, onDrop: onDrop}
	return appendPair([]byte{ticketTag}, number, len(reply))
}

// drop forgets a reply. The caller holds mu.
func (p *parkedReplies) drop(number uint64) {
	if r := p.replies[number]; r != nil {
		r.expiry.Stop()
		r.onDrop()
		delete(p.replies, number)
	}
}

// chunk serves chunkService. The reply is dropped when its last byte is fetched.
func (p *parkedReplies) chunk(from wire.NodeID, request []byte) ([]byte, error) {
	number, offset, err := readPair(request)
	p.mu.Lock()
	defer p.mu.Unlock()
	r := p.replies[number]
	if err != nil || r == nil || r.caller != from || offset >= len(r.data) {
		return nil, &wire.Error{Code: wire.CodeBadRequest, Detail: "no such reply is kept"}
	}
	rest := r.data[offset:]
	if len(rest) <= chunkBytes {
		p.drop(number)
		return rest, nil
	}
	r.expiry.Reset(parkedTTL)
	return rest[:chunkBytes], nil
}

// IsTicket reports whether reply is a ticket, which must be passed to Fetch.
func IsTicket(reply []byte) bool { return len(reply) > 0 && reply[0] == ticketTag }

// Fetch returns the reply for a ticket, from the node at, which has parked it. The request has
// already been carried out. So every error has CodeUnknownOutcome, which tells the caller that it
// is not safe to repeat the request.
//
// ctx may carry a reservation, through which the caller's memory counts against a budget. Fetch
// then reserves the reply's size before it fetches anything. If the budget refuses, that refusal is
// the cause of the error.
func (x *Exchange) Fetch(ctx context.Context, at wire.NodeID, ticket []byte) ([]byte, error) {
	if !IsTicket(ticket) {
		return nil, &wire.Error{Code: wire.CodeUnknownOutcome, Detail: "the reply cannot be read"}
	}
	number, size, err := readPair(ticket[1:])
	if err != nil {
		return nil, replyLost(ctx, err)
	}
	if size == 0 {
		return nil, nil
	}
	reply, err := x.reserveReply(ctx, at, number, size)
	if err != nil {
		return nil, err
	}

	reserved := reply[:cap(reply)]
	fetch := func(ctx context.Context, i int) ([]byte, error) {
		offset := i * chunkBytes
		wanted := min(chunkBytes, size-offset)
		chunk, err := x.fetchChunk(ctx, at, chunkRequest(number, offset), wanted)
		if err != nil {
			return nil, err
		}
		if len(chunk) != wanted {
			return nil, errors.New("a piece has the wrong size")
		}
		if reserved == nil {
			return chunk, nil
		}
		// Move the chunk to its place, so that it waits for earlier ones in memory that is counted.
		return append(reserved[offset:offset], chunk...), nil
	}
	// Fetching the last chunk makes the peer drop the reply, so all others must be here by then.
	last := (size - 1) / chunkBytes
	for chunk, err := range readahead.InOrder(ctx, last, maxChunksPerPeer, fetch) {
		if err != nil {
			return nil, replyLost(ctx, err)
		}
		reply = append(reply, chunk...)
	}
	chunk, err := fetch(ctx, last)
	if err != nil {
		return nil, replyLost(ctx, err)
	}
	return append(reply, chunk...), nil
}

// reserveReply reserves size bytes in the memory budget of ctx, and returns an empty buffer of that
// capacity. The memory is for the reply that the node at has parked under the ticket number.
//
// If ctx has no budget, the buffer is nil. It then grows with the bytes that really arrive, and not
// with the size that the ticket declares.
func (x *Exchange) reserveReply(ctx context.Context, at wire.NodeID, number uint64, size int) ([]byte, error) {
	reservation := memory.From(ctx)
	if reservation == nil {
		return nil, nil
	}
	// Stop waiting for memory well before the peer drops the reply.
	waiting, cancel := context.WithTimeout(ctx, parkedTTL/2)
	defer cancel()
	if err := reservation.Take(waiting, int64(size)); err != nil {
		x.dropParked(ctx, at, number, size)
		return nil, &wire.Error{
			Code:   wire.CodeUnknownOutcome,
			Detail: "the call was executed, but there is no memory for the reply",
			Cause:  err,
		}
	}
	return make([]byte, 0, size), nil
}

// Unread takes a reply that nobody is going to read. If that is a ticket, it returns a function
// that makes the node at drop the parked reply, and otherwise nil.
func (x *Exchange) Unread(at wire.NodeID, reply []byte) (release func(context.Context)) {
	if !IsTicket(reply) {
		return nil
	}
	number, size, err := readPair(reply[1:])
	if err != nil {
		return nil
	}
	return func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, parkedTTL)
		defer cancel()
		x.dropParked(ctx, at, number, size)
	}
}

// dropParked fetches the last byte of a parked reply, which makes the node at drop it. If that
// fails, the reply expires.
func (x *Exchange) dropParked(ctx context.Context, at wire.NodeID, number uint64, size int) {
	_, _ = x.fetchChunk(ctx, at, chunkRequest(number, max(size-1, 0)), 1)
}

// replyLost returns the error for a request that was carried out, but whose reply could not be
// fetched because of err.
func replyLost(ctx context.Context, err error) error {
	return &wire.Error{
		Code:   wire.CodeUnknownOutcome,
		Detail: "the call was executed, but the reply was lost: " + err.Error(),
		Cause:  context.Cause(ctx),
	}
}

// chunkRequest encodes the call that fetches the chunk at offset of a parked reply.
func chunkRequest(number uint64, offset int) []byte {
	return encode(chunkService, appendPair(nil, number, offset))
}

// fetchChunk sends a chunkRequest to the node at, and repeats it after a temporary refusal. size is
// that of the chunk.
func (x *Exchange) fetchChunk(ctx context.Context, at wire.NodeID, request []byte, size int) ([]byte, error) {
	leave, err := x.budgetOf(at).chunks.Enter(ctx, size)
	if err != nil {
		return nil, err
	}
	defer leave()
	for try := 1; ; try++ {
		chunk, err := x.forward(ctx, at, request)
		code := wire.CodeOf(err)
		retryable := code == wire.CodeStaleEpoch || code == wire.CodeOverloaded
		if !retryable || try == fetchTries || syncutil.Sleep(ctx, fetchBackoff) != nil {
			return chunk, err
		}
	}
}

// appendPair appends [number, bytes]. That is a ticket with the reply's size, or a request for a
// chunk with its offset.
func appendPair(b []byte, number uint64, bytes int) []byte {
	return wire.AppendUint(wire.AppendUint(wire.AppendArray(b, 2), number), uint64(bytes))
}

func readPair(b []byte) (number uint64, bytes int, err error) {
	r := wire.NewReader(b)
	r.Array(2)
	number, bytes = r.Uint(), int(r.UintMax(math.MaxInt32))
	return number, bytes, r.Done()
}
