package detour

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"sync/atomic"

	"flotilla/internal/sys/quicsock"
)

// An envelope is, in big-endian order:
//
//	kind:1 sequence:7 hop:4 number:8 datagram tag:12
//
// With these 32 bytes, a full datagram just fits the least MTU of IPv6.
const (
	nonceBytes  = 1 + 7 + 4
	headerBytes = nonceBytes + 8
	tagBytes    = 12
	// Overhead is what an envelope adds to a datagram.
	Overhead         = headerBytes + tagBytes
	maxEnvelopeBytes = Overhead + quicsock.PacketBytes

	sequenceBits = 56
)

// kind says what the receiver is to do with an envelope. Except for likeQUIC, its first two bits
// are 0, as in no packet of QUIC.
type kind uint8

const (
	// passOn is for a third node. Its number is the id of the destination.
	passOn kind = 0x10
	// deliver comes from a third node. Its number is the id of the origin.
	deliver kind = 0x12
	// asking is a bit of these two kinds. It says that the origin asks for a detour.
	asking kind = 0x01

	// A probe goes to the other end of a detour, directly or as the datagram of another envelope.
	// It has the size of a full datagram. The echo repeats its number.
	probe kind = 0x14
	echo  kind = 0x15
	// likeQUIC is a bit of these two kinds. It makes them begin as QUIC's packets do, so that a
	// filter on the direct path treats both alike.
	likeQUIC kind = 0x40
)

// envelope is a parsed envelope. Its datagram may be empty.
type envelope struct {
	kind     kind
	sequence uint64
	hop      uint32
	number   uint64
	datagram []byte
}

// isEnvelope reports whether a datagram claims to be an envelope.
func isEnvelope(b []byte) bool { return len(b) > 0 && kind(b[0]) >= passOn && kind(b[0]) <= echo }

// isQUIC reports whether a datagram begins as QUIC's packets do.
func isQUIC(b []byte) bool { return len(b) > 0 && b[0]&(longHeader|byte(likeQUIC)) != 0 }

// parse reads an envelope, and does not check its tag. The result shares memory with b. A
// packet of QUIC may pass for a probe or an echo, but then names no hop that exists.
func parse(b []byte) (e envelope, ok bool) {
	if len(b) < Overhead || len(b) > maxEnvelopeBytes {
		return e, false
	}
	if k := kind(b[0]); !isEnvelope(b) && k != probe|likeQUIC && k != echo|likeQUIC {
		return e, false
	}
	return envelope{
		kind:     kind(b[0]),
		sequence: binary.BigEndian.Uint64(b) & (1<<sequenceBits - 1),
		hop:      binary.BigEndian.Uint32(b[8:]),
		number:   binary.BigEndian.Uint64(b[nonceBytes:]),
		datagram: b[headerBytes : len(b)-tagBytes],
	}, true
}

const (
	keyBytes = 16
	// SecretBytes is the size of the secret from which both ends of a connection make their Hop. It
	// has an id and a key for each direction.
	SecretBytes = 2 * (4 + keyBytes)
	// replayWindow is by how many later envelopes one may be overtaken.
	replayWindow = 256
)

// Hop authenticates the envelopes between this node and one peer. It belongs to one connection
// with that peer, so it ends when the peer is removed, or its certificate is revoked.
//
// The tag is that of AES-GCM over the whole envelope, with its first bytes as the nonce. Each
// direction has its own key, and never repeats a sequence number.
type Hop struct {
	out, in direction
	sent    atomic.Uint64
	// seen has, for each remainder, the highest sequence number that was accepted. It belongs to
	// the goroutine that reads the socket.
	seen [replayWindow]uint64
}

// direction is one half of a Hop. Its id lets the receiver find the key, from whichever of its
// addresses the sender has sent.
type direction struct {
	id  uint32
	mac cipher.AEAD
}

// NewHop returns one end of a hop. Both ends give the same secret, and opposite values of isFirst.
func NewHop(secret [SecretBytes]byte, isFirst bool) (*Hop, error) {
	var halves [2]direction
	for i := range halves {
		half := secret[i*SecretBytes/2:][:SecretBytes/2]
		block, err := aes.NewCipher(half[:keyBytes])
		if err != nil {
			return nil, err
		}
		mac, err := cipher.NewGCMWithTagSize(block, tagBytes)
		if err != nil {
			return nil, err
		}
		halves[i] = direction{id: binary.BigEndian.Uint32(half[keyBytes:]), mac: mac}
	}
	if isFirst {
		return &Hop{out: halves[0], in: halves[1]}, nil
	}
	return &Hop{out: halves[1], in: halves[0]}, nil
}

// seal returns a new envelope for the hop's other end.
func (h *Hop) seal(k kind, number uint64, datagram []byte) []byte {
	b := make([]byte, 0, Overhead+len(datagram))
	b = binary.BigEndian.AppendUint64(b, uint64(k)<<sequenceBits|h.sent.Add(1))
	b = binary.BigEndian.AppendUint32(b, h.out.id)
	b = binary.BigEndian.AppendUint64(b, number)
	b = append(b, datagram...)
	return h.out.mac.Seal(b, b[:nonceBytes], nil, b)
}

// accepts reports whether the hop's other end has sealed the envelope e, which was parsed from b,
// and whether it arrives for the first time.
func (h *Hop) accepts(e envelope, b []byte) bool {
	highest := &h.seen[e.sequence%replayWindow]
	if e.sequence <= *highest {
		return false
	}
	covered, tag := b[:len(b)-tagBytes], b[len(b)-tagBytes:]
	if _, err := h.in.mac.Open(nil, b[:nonceBytes], tag, covered); err != nil {
		return false
	}
	*highest = e.sequence
	return true
}
