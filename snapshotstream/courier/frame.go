package courier

import (
	"errors"
	"fmt"
	"io"

	"flotilla/epoch"
	"flotilla/internal/util/byteio"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

const (
	// version is the version of the greeting. Any other version is refused.
	//
	// The greeting is the first exchange of a snapshot transfer, in which the two nodes agree on a
	// snapshot:
	//  1. The sender's request has the Raft message that announces a snapshot at some index. It
	//     also has offers, which name the snapshots that the sender has, up to that index.
	//  2. The receiver's reply chooses one offer by its index, or refuses.
	//
	// The request and the reply are one frame each: a length, and then that many bytes. Both carry
	// the epoch.Stamp of the node that sends them, by which the other node recognizes a peer with
	// an outdated view of the cluster.
	version = 1
	// maxFrame bounds the bytes of a frame. A request has only a message without entries and a few
	// offers, and a reply has at most an error.
	maxFrame = 4 << 10
	// maxOffers bounds the snapshots in one greeting. A Store keeps two snapshots per group, and
	// older ones only while they are being read.
	maxOffers = 8

	// A request, an offer and a reply are each encoded as an array, with this many elements. A
	// stamp takes two of them.
	requestFields = 5
	offerFields   = 2
	replyFields   = 5
)

// errFrame reports a malformed greeting.
var errFrame = errors.New("not a frame of the snapshot protocol")

// greetingRequest is the sender's half of the greeting. announcement is Raft's MsgSnapshot.
// snapshotstream/FORMAT.md has the layout.
type greetingRequest struct {
	stamp        epoch.Stamp
	announcement wire.Message
	offers       []offer // newest first
}

// offer names a snapshot.
type offer struct {
	index wire.Index
	id    snapshotstream.ID
}

// greetingReply is the receiver's half of the greeting: the index of the offer that it wants, or a
// refusal.
type greetingReply struct {
	stamp   epoch.Stamp
	index   wire.Index // 0 in a refusal
	refusal *wire.Error
}

func appendStamp(dst []byte, s epoch.Stamp) []byte {
	return wire.AppendUint(wire.AppendUint(dst, uint64(s.Observed)), uint64(s.Applied))
}

func readStamp(r *wire.Reader) epoch.Stamp {
	return epoch.Stamp{Observed: epoch.Epoch(r.Uint()), Applied: epoch.Epoch(r.Uint())}
}

// readVersion reads the beginning of a request or a reply, which must be an array of fields
// elements. It checks the version first. A peer of another version may well send another number of
// fields, and the error should then name the version as the cause.
func readVersion(r *wire.Reader, fields int) error {
	n := r.ArrayLen(maxFrame)
	if v := r.Uint(); r.Err() == nil && v != version {
		return fmt.Errorf("version %d, this node speaks %d: %w", v, version, errFrame)
	}
	if r.Err() == nil && n != fields {
		r.Fail("fields", wire.ErrInvalid)
	}
	return frameError(r.Err())
}

// frameError wraps a non-nil err in errFrame.
func frameError(err error) error {
	if err != nil {
		return fmt.Errorf("%w: %w", errFrame, err)
	}
	return nil
}

func appendGreeting(dst []byte, request *greetingRequest) []byte {
	dst = wire.AppendArray(dst, requestFields)
	dst = wire.AppendUint(dst, version)
	dst = appendStamp(dst, request.stamp)
	dst = wire.AppendMessages(dst, []wire.Message{request.announcement})
	dst = wire.AppendArray(dst, len(request.offers))
	for _, o := range request.offers {
		dst = wire.AppendArray(dst, offerFields)
		dst = wire.AppendUint(dst, uint64(o.index))
		dst = wire.AppendBytes(dst, o.id[:])
	}
	return dst
}

func parseGreeting(b []byte) (request greetingRequest, err error) {
	r := wire.NewReader(b)
	if err := readVersion(r, requestFields); err != nil {
		return request, err
	}

	request.stamp = readStamp(r)
	msgs, _ := wire.ReadMessages(r, nil)
	for range r.ArrayLen(maxOffers) {
		request.offers = append(request.offers, readOffer(r))
	}
	if err := frameError(r.Done()); err != nil {
		return request, err
	}
	if len(msgs) != 1 || msgs[0].Type != wire.MsgSnapshot || len(request.offers) == 0 {
		return request, fmt.Errorf("%d messages, %d offers: %w", len(msgs), len(request.offers), errFrame)
	}

	request.announcement = msgs[0]
	for _, o := range request.offers {
		// The receiver's Raft core validates only the index in the message, and never sees the
		// offers. So no offer may be newer than that index.
		if o.index == 0 || o.index > request.announcement.Index {
			return request, fmt.Errorf("snapshot %d was not announced, %d was: %w",
				o.index, request.announcement.Index, errFrame)
		}
	}
	return request, nil
}

func readOffer(r *wire.Reader) offer {
	r.Array(offerFields)
	o := offer{index: wire.Index(r.UintMax(wire.MaxNumber))}
	id := r.Bytes()
	if r.Err() == nil && len(id) != len(o.id) {
		r.Fail("snapshot id", wire.ErrInvalid)
	}
	copy(o.id[:], id)
	return o
}

func appendReply(dst []byte, reply *greetingReply) []byte {
	dst = wire.AppendArray(dst, replyFields)
	dst = wire.AppendUint(dst, version)
	dst = appendStamp(dst, reply.stamp)
	dst = wire.AppendUint(dst, uint64(reply.index))
	if reply.refusal == nil {
		return wire.AppendNil(dst)
	}
	return wire.AppendError(dst, reply.refusal)
}

func parseReply(b []byte) (reply greetingReply, err error) {
	r := wire.NewReader(b)
	if err := readVersion(r, replyFields); err != nil {
		return reply, err
	}
	reply.stamp = readStamp(r)
	reply.index = wire.Index(r.UintMax(wire.MaxNumber))
	if !r.Nil() {
		reply.refusal = wire.ReadError(r)
	}
	if err := frameError(r.Done()); err != nil {
		return reply, err
	}
	// A reply must have exactly one of an index and a refusal.
	if (reply.index == 0) != (reply.refusal != nil) {
		return reply, fmt.Errorf("neither yes nor no: %w", errFrame)
	}
	return reply, nil
}

// readFrame reads a frame of at most maxFrame.
func readFrame(r io.Reader) ([]byte, error) {
	var prefix [byteio.FrameHeaderBytes]byte
	if _, err := io.ReadFull(r, prefix[:]); err != nil {
		return nil, err
	}
	n := byteio.FrameLength(prefix[:])
	if n > maxFrame {
		return nil, fmt.Errorf("a frame of %d bytes, %d at most: %w", n, maxFrame, errFrame)
	}
	return byteio.ReadFrameBody(r, nil, int(n), maxFrame)
}
