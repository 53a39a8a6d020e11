package journal

import (
	"encoding/binary"
	"hash/crc32"
	"math"
)

const (
	// SectorBytes is the unit in which a disk writes. After a power cut, any of the sectors of an
	// unfinished write may have reached the disk, in any order.
	//
	// The journal is a file of records, which are numbered by their sequence. Each record is cut
	// into sectors, and each sector ends with a trailer that names the record. So a reader can tell
	// for every sector which record it belongs to, and whether a record was written completely.
	SectorBytes = 512
	// BlockBytes is the alignment of records, and the size of a page. No two records share a page,
	// so writing one never rewrites a part of a record that is already acknowledged.
	BlockBytes = 4096

	// Each sector holds dataBytes of a record, followed by a trailer: the record's sequence (8
	// bytes), the record's length (4 bytes), and a checksum of the trailer (4 bytes).
	trailerBytes = 16
	dataBytes    = SectorBytes - trailerBytes

	// traceLength is the length in the trailer of a trace, a marker sector that Writer.Trace writes
	// and that belongs to no record. No record is that long.
	traceLength = math.MaxUint32
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Room returns how many bytes of the file a record of n bytes takes.
func Room(n int) int64 {
	// A record takes whole blocks, and at least one. perBlock is the data that fits into a block.
	const perBlock = BlockBytes / SectorBytes * dataBytes
	return max(1, (int64(n)+perBlock-1)/perBlock) * BlockBytes
}

// trailer names the record that a sector belongs to. Sequence 0 marks a sector that was never used.
type trailer struct {
	seq    uint64
	length uint32
}

// trailerSum returns the checksum of a trailer whose sequence and length are encoded in fields. It
// includes the journal's id and the sector's offset, so a sector from another journal or another
// place fails the check.
func trailerSum(id uint32, off int64, fields []byte) uint32 {
	return crc32.Update(id, castagnoli, fields) ^ uint32(off/SectorBytes)
}

// encode fills dst with the sectors of the record seq, whose content is data. dst has
// Room(len(data)) bytes, and will be written at offset off of the journal id.
func encode(dst []byte, id uint32, off int64, seq uint64, data []byte) {
	s := trailer{seq: seq, length: uint32(len(data))}
	for ; len(dst) > 0; dst, off = dst[SectorBytes:], off+SectorBytes {
		n := copy(dst[:dataBytes], data)
		clear(dst[n:dataBytes])
		data = data[n:]
		s.put(dst, id, off)
	}
}

// put writes the trailer of the sector that will be written at off.
func (s trailer) put(sector []byte, id uint32, off int64) {
	b := sector[dataBytes:]
	binary.BigEndian.PutUint64(b, s.seq)
	binary.BigEndian.PutUint32(b[8:], s.length)
	binary.BigEndian.PutUint32(b[12:], trailerSum(id, off, b[:12]))
}

// Image is the content of a journal's file.
type Image struct {
	// ID is the journal's id, as it was given to Create.
	ID    uint32
	Bytes []byte
}

// trailer returns the trailer of the sector at off, and whether it is there and intact.
func (m Image) trailer(off int64) (trailer, bool) {
	if off < 0 || off > int64(len(m.Bytes))-SectorBytes {
		return trailer{}, false
	}
	b := m.Bytes[off+dataBytes:]
	s := trailer{seq: binary.BigEndian.Uint64(b), length: binary.BigEndian.Uint32(b[8:])}
	return s, binary.BigEndian.Uint32(b[12:]) == trailerSum(m.ID, off, b[:12])
}
