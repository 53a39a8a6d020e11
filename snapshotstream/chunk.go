package snapshotstream

import (
	"crypto/sha256"
	"encoding/binary"
	"hash/crc32"
)

// A snapshot file consists of a header, the body and a trailer. The body is the machine's state. It
// is cut into chunks, so that each can be verified as it is read. A prefix precedes the data of
// each chunk, and the two together are called a record. The numbers are big-endian:
//
//	prefix:  offset in the body (8 bytes), length of the data (4), checksum (4)
//	trailer: trailerMagic (4), length of the body (8), SHA-256 of the body (32), checksum (4)
//
// The checks below return ErrChecksum for a wrong checksum, and ErrPlace for bytes that are not the
// ones expected at their position in the file.
const (
	// ChunkLead is the size of the prefix before a chunk's data.
	ChunkLead = 16
	// chunkCovered is the size of the prefix's offset and length. The chunk's checksum covers these
	// bytes and the data, and is stored right after these bytes.
	chunkCovered = 12

	trailerMagic = 0x464c5445 // "FLTE"
	// TrailerSize is the size of the trailer, which follows the last chunk.
	TrailerSize = 4 + 8 + sha256.Size + 4
)

// sealChunk fills in the prefix of record. The data must already be in record[ChunkLead:].
func sealChunk(record []byte, offset uint64) {
	binary.BigEndian.PutUint64(record, offset)
	binary.BigEndian.PutUint32(record[8:], uint32(len(record)-ChunkLead))
	binary.BigEndian.PutUint32(record[chunkCovered:], chunkSum(record))
}

func chunkSum(record []byte) uint32 {
	return crc32.Update(crc32.Checksum(record[:chunkCovered], castagnoli), castagnoli, record[ChunkLead:])
}

// checkPrefix checks that a chunk's prefix has the expected offset and length. The caller can thus
// reject a wrong length before it reads the data.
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

// parseTrailer checks that b is the trailer of the snapshot with header h, and returns the SHA-256
// of the body.
func parseTrailer(b []byte, h *Header) ([sha256.Size]byte, error) {
	// at is the trailer's position in the file, for error messages.
	at := uint64(h.filePosition(h.BodyLength))
	var sum [sha256.Size]byte
	switch {
	case len(b) != TrailerSize:
		return sum, corrupt("trailer", at, ErrLength)
	case !Intact(b):
		// The checksum in the last four bytes does not match the rest.
		return sum, corrupt("trailer", at, ErrChecksum)
	case binary.BigEndian.Uint32(b) != trailerMagic || binary.BigEndian.Uint64(b[4:]) != h.BodyLength:
		return sum, corrupt("trailer", at, ErrPlace)
	}
	sum = [sha256.Size]byte(b[12:])
	// The ID in the header is derived from the header and the body's SHA-256. If it matches, this
	// header and this trailer belong to the same snapshot.
	if h.idOf(sum) != h.ID {
		return sum, corrupt("trailer", at, errID)
	}
	return sum, nil
}
