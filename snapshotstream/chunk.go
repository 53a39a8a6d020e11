package snapshotstream

import (
	"crypto/sha256"
	"encoding/binary"
	"hash/crc32"
)

const (
	// ChunkLead is the size of the prefix before a chunk's data. A snapshot file has a header, then
	// the state (the body) cut into chunks, and then a trailer. Each chunk's prefix has its offset
	// in the body (8 bytes), its length (4) and a checksum (4). The prefix and the data together
	// are called a record.
	ChunkLead = 16
	// chunkCovered is how many bytes of the prefix the checksum covers, in addition to the data.
	chunkCovered = 12

	trailerMagic = 0x464c5445 // "FLTE"
	// TrailerSize is the size of the trailer, which follows the last chunk: magic, body length, the
	// body's SHA-256 and a checksum of the trailer.
	TrailerSize = 4 + 8 + sha256.Size + 4
)

// sealChunk fills in the prefix of record. The data must be in place.
func sealChunk(record []byte, offset uint64) {
	binary.BigEndian.PutUint64(record, offset)
	binary.BigEndian.PutUint32(record[8:], uint32(len(record)-ChunkLead))
	binary.BigEndian.PutUint32(record[chunkCovered:], chunkSum(record))
}

func chunkSum(record []byte) uint32 {
	return crc32.Update(crc32.Checksum(record[:chunkCovered], castagnoli), castagnoli, record[ChunkLead:])
}

// checkPrefix checks that a chunk's prefix announces length bytes at offset. It runs before the
// data is read, so a declared length is never trusted.
func checkPrefix(prefix []byte, offset uint64, length int) error {
	if binary.BigEndian.Uint64(prefix) != offset || binary.BigEndian.Uint32(prefix[8:]) != uint32(length) {
		return corrupt("chunk", offset, ErrPlace)
	}
	return nil
}

// checkChunk checks the offset, length and checksum of record.
func checkChunk(record []byte, offset uint64) error {
	if err := checkPrefix(record, offset, len(record)-ChunkLead); err != nil {
		return err
	}
	if binary.BigEndian.Uint32(record[chunkCovered:]) != chunkSum(record) {
		return corrupt("chunk", offset, ErrChecksum)
	}
	return nil
}

// appendTrailer appends the trailer for a body of that length and checksum.
func appendTrailer(dst []byte, length uint64, sum [sha256.Size]byte) []byte {
	start := len(dst)
	dst = binary.BigEndian.AppendUint32(dst, trailerMagic)
	dst = binary.BigEndian.AppendUint64(dst, length)
	dst = append(dst, sum[:]...)
	return AppendChecksum(dst, start)
}

// parseTrailer checks that b is the trailer of h, and returns the checksum of the body.
func parseTrailer(b []byte, h *Header) ([sha256.Size]byte, error) {
	// at is the trailer's position in the file, for error messages.
	at := uint64(h.at(h.BodyLength))
	var sum [sha256.Size]byte
	switch {
	case len(b) != TrailerSize:
		return sum, corrupt("trailer", at, ErrLength)
	case !Intact(b):
		return sum, corrupt("trailer", at, ErrChecksum)
	case binary.BigEndian.Uint32(b) != trailerMagic || binary.BigEndian.Uint64(b[4:]) != h.BodyLength:
		return sum, corrupt("trailer", at, ErrPlace)
	}
	sum = [sha256.Size]byte(b[12:])
	// The snapshot's ID is derived from the header and the body's checksum, so it ties the two
	// together.
	if h.idOf(sum) != h.ID {
		return sum, corrupt("trailer", at, errID)
	}
	return sum, nil
}
