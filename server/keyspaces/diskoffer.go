package keyspaces

import (
	"cmp"
	"encoding/binary"
	"errors"
	"maps"
	"slices"

	"flotilla"
	"flotilla/internal/cluster/peerrpc"
)

const (
	// A keyspace must leave room for its smaller neighbours: its own size, up to neighbourRoom, plus 1/neighbourShare of its size.
	// The second part makes sure that, among large keyspaces too, the largest is refused first.
	neighbourRoom  = 32 << 20
	neighbourShare = 8
	// An offer has the sizes of the maxListed largest keyspaces that have minListed bytes or more. Any other counts as empty, so it
	// goes on until it has become one of them.
	maxListed = 256
	minListed = 64 << 10
	// newKeyspace stands for a keyspace that is yet to be made. No offer lists it, because group 0 is no keyspace.
	newKeyspace flotilla.GroupID = 0
)

// offer is a node's answer to roomService: the room on its disk, and the sizes of its keyspaces. The asking node needs the sizes
// for roomFor, because it also admits writes to keyspaces of which it has no replica.
type offer struct {
	room  int64
	sizes map[flotilla.GroupID]int64
}

// roomFor returns the room that keyspace g may use. It runs out for the largest keyspace first, and for an empty one last.
func (o offer) roomFor(g flotilla.GroupID) int64 {
	size := o.sizes[g]
	return o.room - min(size, neighbourRoom) - size/neighbourShare
}

// short reports whether the node has no room for some keyspace.
func (o offer) short() bool {
	for g := range o.sizes {
		if o.roomFor(g) <= 0 {
			return true
		}
	}
	return o.room <= 0
}

// largest returns up to limit of the keyspaces in sizes, the largest first.
func largest(sizes map[flotilla.GroupID]int64, limit int) []flotilla.GroupID {
	return slices.SortedFunc(maps.Keys(sizes), func(a, b flotilla.GroupID) int {
		return cmp.Or(cmp.Compare(sizes[b], sizes[a]), cmp.Compare(a, b))
	})[:min(len(sizes), limit)]
}

// offerCodec encodes an offer as varints: the room, then the id and size of each listed keyspace.
var offerCodec = peerrpc.Codec[offer]{
	Encode: func(o offer) []byte { return appendOffer(nil, o.room, o.sizes) },
	Decode: func(b []byte) (offer, error) {
		if o, ok := parseOffer(b); ok {
			return o, nil
		}
		return offer{}, errors.New("malformed offer")
	},
}

// appendOffer appends the offer of a node that has this room and keyspaces of these sizes.
func appendOffer(dst []byte, room int64, sizes map[flotilla.GroupID]int64) []byte {
	listed := map[flotilla.GroupID]int64{}
	for g, size := range sizes {
		if size >= minListed {
			listed[g] = size
		}
	}
	dst = binary.AppendVarint(dst, room)
	for _, g := range largest(listed, maxListed) {
		dst = binary.AppendVarint(binary.AppendUvarint(dst, uint64(g)), listed[g])
	}
	return dst
}

func parseOffer(b []byte) (o offer, ok bool) {
	room, n := binary.Varint(b)
	if n <= 0 {
		return offer{}, false
	}
	o = offer{room: room, sizes: map[flotilla.GroupID]int64{}}
	for b = b[n:]; len(b) > 0; {
		g, idLength := binary.Uvarint(b)
		if idLength <= 0 {
			return offer{}, false
		}
		size, sizeLength := binary.Varint(b[idLength:])
		if sizeLength <= 0 {
			return offer{}, false
		}
		o.sizes[flotilla.GroupID(g)], b = size, b[idLength+sizeLength:]
	}
	return o, true
}
