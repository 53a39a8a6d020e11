package starts

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"flotilla/internal/format/checksum"
	"flotilla/internal/format/record"
	"flotilla/raft/wire"
)

// format is the version of the encoding; internal/host/FORMAT.md has the layout.
const format = 1

// ErrDamaged says that the bytes of a Record are not those that were written.
var ErrDamaged = errors.New("the record of starts is damaged")

// stored is a Record in the form in which it is written to its file. A Record lists the starts of
// the process on one data directory. It serves to detect that the directory was replaced by an
// older copy of itself.
//
// Reverted is a text with the evidence of such a replacement, or is empty. Own has the directory's
// own starts, and Peers the latest known start of each other node.
//
// The file begins with a CRC32C of the rest. An array follows, with the format's version and then
// these fields.
type stored struct {
	Reverted string
	Own      []wire.Start `max:"own"`
	Peers    []peerStart  // by rising ids
}

type peerStart struct {
	Node  wire.NodeID
	Start wire.Start
}

var codec = record.Codec{Limits: record.Limits{"own": maxOwn}}

// Encode returns r as it is stored.
func (r *Record) Encode() []byte {
	s := stored{Reverted: r.reverted, Own: r.own}
	for _, id := range slices.Sorted(maps.Keys(r.peers)) {
		s.Peers = append(s.Peers, peerStart{id, r.peers[id]})
	}
	return checksum.Castagnoli.Prepend(codec.Marshal(&s, format))
}

// Decode reads what Encode returns. The error is ErrDamaged, or names a format of a later version.
func Decode(b []byte) (Record, error) {
	body, err := checksum.Castagnoli.Verify(b)
	if err != nil {
		return Record{}, fmt.Errorf("%w: checksum differs", ErrDamaged)
	}
	in := wire.NewReader(body)
	fields := in.ArrayLen(len(b))
	if found := in.Uint(); found != format && in.Err() == nil {
		return Record{}, fmt.Errorf("the record of starts has format %d, this version reads %d", found, format)
	}

	var s stored
	codec.ReadFields(in, &s, fields-1)
	if err := in.Done(); err != nil {
		return Record{}, fmt.Errorf("%w: %w", ErrDamaged, err)
	}

	r := Record{reverted: s.Reverted, own: s.Own}
	for _, peer := range s.Peers {
		r.Note(peer.Node, peer.Start)
	}
	return r, nil
}
