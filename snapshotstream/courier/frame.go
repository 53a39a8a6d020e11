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
	// version is the version of the greeting. Any other is refused.
	version = 1
	// maxFrame bounds a frame of the greeting: a message without entries and a few offers, or
	// an error.
	maxFrame = 4 << 10
	// maxOffers bounds the snapshots that are offered at once: a Store keeps two, and those that
	// are being read.
	maxOffers = 8

	// How many fields a request, an offer and a reply have.
	requestFields = 5
	offerFields   = 2
	replyFields   = 5
)

// errFrame reports a malformed greeting.
var errFrame = errors.New("not a frame of the snapshot protocol")

// greetingRequest is the sender's greeting: its epochs, its Raft message and the snapshots it can
// send. docs/internals/format.md has the layout.
type greetingRequest struct {
	stamp  epoch.Stamp
	m      wire.Message
	offers []offer // newest first
}

// offer names a snapshot.
type offer struct {
	index wire.Index
	id    snapshotstream.ID
}

// greetingReply is the receiver's greeting: the snapshot it wants, or a refusal.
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

// readVersion checks the version, then the number of fields, because another version may have
// other fields.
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

func appendGreeting(dst []byte, c *greetingRequest) []byte {
	dst = wire.AppendUint(wire.AppendArray(dst, requestFields), version)
	dst = wire.AppendMessages(appendStamp(dst, c.stamp), []wire.Message{c.m})
	dst = wire.AppendArray(dst, len(c.offers))
	for _, o := range c.offers {
		dst = wire.AppendBytes(wire.AppendUint(wire.AppendArray(dst, offerFields), uint64(o.index)), o.id[:])
	}
	return dst
}

func parseGreeting(b []byte) (c greetingRequest, err error) {
	r := wire.NewReader(b)
	if err := readVersion(r, requestFields); err != nil {
		return c, err
	}

	c.stamp = readStamp(r)
	msgs, _ := wire.ReadMessages(r, nil)
	for range r.ArrayLen(maxOffers) {
		c.offers = append(c.offers, readOffer(r))
	}
	if err := frameError(r.Done()); err != nil {
		return c, err
	}
	if len(msgs) != 1 || msgs[0].Type != wire.MsgSnapshot || len(c.offers) == 0 {
		return c, fmt.Errorf("%d messages, %d offers: %w", len(msgs), len(c.offers), errFrame)
	}

	c.m = msgs[0]
	for _, o := range c.offers {
		if o.index == 0 || o.index > c.m.Index { // the core checks only the message's index
			return c, fmt.Errorf("snapshot %d was not announced, %d was: %w", o.index, c.m.Index, errFrame)
		}
	}
	return c, nil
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

func appendReply(dst []byte, p *greetingReply) []byte {
	dst = wire.AppendUint(wire.AppendArray(dst, replyFields), version)
	dst = wire.AppendUint(appendStamp(dst, p.stamp), uint64(p.index))
	if p.refusal == nil {
		return wire.AppendNil(dst)
	}
	return wire.AppendError(dst, p.refusal)
}

func parseReply(b []byte) (p greetingReply, err error) {
	r := wire.NewReader(b)
	if err := readVersion(r, replyFields); err != nil {
		return p, err
	}
	p.stamp = readStamp(r)
	p.index = wire.Index(r.UintMax(wire.MaxNumber))
	if !r.Nil() {
		p.refusal = wire.ReadError(r)
	}
	if err := frameError(r.Done()); err != nil {
		return p, err
	}
	if (p.index == 0) != (p.refusal != nil) {
		return p, fmt.Errorf("neither yes nor no: %w", errFrame)
	}
	return p, nil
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
