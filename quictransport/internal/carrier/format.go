package carrier

import (
	"encoding/binary"

	"github.com/quic-go/quic-go"

	"flotilla/quictransport/framing"
)

const (
	// Protocol is the application protocol (ALPN) of a carrier.
	Protocol = "flotilla-carrier/1"
	// NoticeOffer is the notice by which a node says that it accepts carriers.
	NoticeOffer framing.NoticeKind = 6
	// Max bounds the carriers in one direction of a connection.
	Max = 8
)

// Lane names a bulk lane. A carrier has one stream for each, opened in this order.
type Lane int

// The bulk lanes.
const (
	Appends Lane = iota
	Forwards

	// Lanes is their number.
	Lanes = 2
)

const (
	// tokenLabel is the label under which TLS exports a connection's token (RFC 8446, section 7.5).
	tokenLabel = "EXPORTER-flotilla-carrier"
	tokenBytes = 16
	// headBytes is the size of what begins a carrier's streams: the token and the carrier's number.
	headBytes = tokenBytes + 1
	// accepted is the receiver's answer, on the first stream.
	accepted = 1

	// chunkBytes is the most that a carrier gets at a time. The lane waits for its slowest chunk,
	// so one must fit into a small congestion window.
	chunkBytes = 8 << 10
	// inline is the number in the marker of a chunk that follows in the lane's own stream.
	inline = 0xff
)

// markersFollow stands in a lane in place of a frame's length, which is never 0. From there on, the
// lane's own stream has markers.
var markersFollow [framing.LengthBytes]byte

// tokenOf returns the secret that ties a carrier to a connection. Only the two ends of that know
// it, so neither an earlier connection nor another process with the same certificate can add bytes.
func tokenOf(main *quic.Conn) ([]byte, error) {
	state := main.ConnectionState().TLS
	return state.ExportKeyingMaterial(tokenLabel, nil, tokenBytes)
}

// marker has the number of the carrier with the lane's next chunk, and the length of that.
type marker [3]byte

func newMarker(number, length int) marker {
	m := marker{byte(number)}
	binary.BigEndian.PutUint16(m[1:], uint16(length))
	return m
}

func (m marker) number() int { return int(m[0]) }
func (m marker) length() int { return int(binary.BigEndian.Uint16(m[1:])) }

func (m marker) isValid() bool {
	return m.length() > 0 && (m.number() < Max || m.number() == inline)
}

// hangUp closes a carrier. It gives no reason, because only that of its connection matters.
func hangUp(qc *quic.Conn) { _ = qc.CloseWithError(0, "") }
