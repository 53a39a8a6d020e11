package starts

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"

	"flotilla/raft/wire"
)

// format is the version of the encoding; docs/format.md has the layout.
const format = 1

// ErrDamaged says that the bytes of a Record are not those that were written.
var ErrDamaged = errors.New("the record of starts is damaged")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Encode returns r as it is stored.
func (r *Record) Encode() []byte {
	b := wire.AppendUint(wire.AppendArray(make([]byte, crc32.Size), 4), format)
	b = wire.AppendArray(wire.AppendString(b, r.reverted), len(r.own))
	for _, s := range r.own {
		b = wire.AppendStart(b, s)
	}
	b = wire.AppendArray(b, len(r.peers))
	for _, id := range slices.Sorted(maps.Keys(r.peers)) {
		b = wire.AppendStart(wire.AppendUint(wire.AppendArray(b, 2), uint64(id)), r.peers[id])
	}
	binary.BigEndian.PutUint32(b, crc32.Checksum(b[crc32.Size:], castagnoli))
	return b
}

// Decode reads what Encode returns. The error is ErrDamaged, or names a format of a later version.
func Decode(b []byte) (Record, error) {
	if len(b) < crc32.Size || binary.BigEndian.Uint32(b) != crc32.Checksum(b[crc32.Size:], castagnoli) {
		return Record{}, fmt.Errorf("%w: checksum differs", ErrDamaged)
	}
	in := wire.NewReader(b[crc32.Size:])
	in.ArrayLen(len(b))
	if found := in.Uint(); found != format && in.Err() == nil {
		return Record{}, fmt.Errorf("the record of starts has format %d, this version reads %d", found, format)
	}
	r := Record{reverted: in.String(len(b))}
	for range in.ArrayLen(maxOwn) {
		r.own = append(r.own, wire.ReadStart(in))
	}
	for range in.ArrayLen(len(b)) {
		in.Array(2)
		r.Note(wire.NodeID(in.Uint()), wire.ReadStart(in))
	}
	if err := in.Done(); err != nil {
		return Record{}, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return r, nil
}
