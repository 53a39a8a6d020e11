package tree

import (
	"bytes"
	"errors"
	"hash/crc32"
	"iter"
	"os"
)

// This file repairs one or two flipped bits with the help of a checksum. CRC-32C is linear:
// flipping a bit changes the checksum by a pattern that depends only on that bit's position. That
// pattern is the bit's syndrome. So if the expected and the actual checksum differ (by XOR) by the
// syndrome of one bit, that bit has flipped. If they differ by the XOR of two syndromes, those two
// bits have.
//
// Other damage can match by chance. In a message of n bits, garbage looks like one flip with odds
// of n in 2^32, and like two with odds of n*n in 2^33. So whoever uses a correction needs further
// evidence for it.

const (
	// maxFlipSearchBytes is the size in bytes of the largest tree node that is searched for flipped
	// bits. The search needs about 200 times the node's size in memory.
	maxFlipSearchBytes = 16 << 10
	// metadataAt is where a header's metadata begins. Before it come the checksum (4 bytes), the
	// magic, and 34 bytes of fixed fields, of which the last 2 are the metadata's length.
	metadataAt = 4 + len(magic) + 34
	// maxCorrectedMetadata is the length of the longest metadata that correctHeader considers. A
	// keyspace's metadata is shorter even with all its alarms raised.
	maxCorrectedMetadata = 600
)

// bitSyndromes returns a map from syndrome to bit number for a message of size bytes. It covers
// only the bits of the message's first prefix bytes.
func bitSyndromes(size, prefix int) map[uint32]int {
	syndromes, syndrome := make(map[uint32]int, 8*prefix), uint32(1)
	for bit := 8*size - 1; bit >= 0; bit-- {
		// One step of the CRC's shift register gives the syndrome of the bit before: shift right,
		// and XOR with the polynomial if the bit shifted out was 1.
		shiftedOut := syndrome & 1
		syndrome >>= 1
		if shiftedOut == 1 {
			syndrome ^= crc32.Castagnoli
		}
		if bit < 8*prefix {
			syndromes[syndrome] = bit
		}
	}
	return syndromes
}

// matchingFlips yields each set of at most two bits whose flips change a checksum by difference.
// syndromes comes from bitSyndromes.
func matchingFlips(syndromes map[uint32]int, difference uint32) iter.Seq[[]int] {
	return func(yield func([]int) bool) {
		if difference == 0 {
			yield(nil)
			return
		}
		if bit, found := syndromes[difference]; found {
			// CRC-32C tells an odd number of flips from an even one, so no pair can match too.
			yield([]int{bit})
			return
		}
		for syndrome, a := range syndromes {
			if b, found := syndromes[difference^syndrome]; found && a < b && !yield([]int{a, b}) {
				return
			}
		}
	}
}

// flipped returns a copy of b with the given bits inverted.
func flipped(b []byte, bits []int) []byte {
	b = bytes.Clone(b)
	for _, bit := range bits {
		b[bit/8] ^= 1 << (bit % 8)
	}
	return b
}

// corrections yields each well-formed node that has the checksum sum and differs from n in at most
// two bits, together with those bits.
func (n node) corrections(sum uint32) iter.Seq2[node, []int] {
	return func(yield func(node, []int) bool) {
		if len(n) > maxFlipSearchBytes {
			return
		}
		for bits := range matchingFlips(bitSyndromes(len(n), len(n)), checksum(n)^sum) {
			if c := node(flipped(n, bits)); c.wellFormed() && !yield(c, bits) {
				return
			}
		}
	}
}

func intactHeader(h []byte) bool { return order.Uint32(h) == checksum(h[4:]) }

func hasMagic(h []byte) bool {
	return bytes.HasPrefix(h[4:], []byte(magic)) || bytes.HasPrefix(h[4:], []byte(magicNewer))
}

// correctHeader returns the original of the damaged header h, or nil. A header has its fields and
// metadata at the beginning, and only zeros after them. correctHeader undoes any damage to the
// zeros, and up to two flipped bits in the beginning.
//
// The beginning lies in one sector. A write that garbles that sector destroys the magic too. The
// result must have the magic, so such garbage is not mistaken for flips.
func correctHeader(h []byte) []byte {
	// Never written. A file has such a header until its second commit.
	if order.Uint64(h[4:]) == 0 {
		return nil
	}

	// The length of the metadata may be damaged too. Try it as it is, and then with each of its 16
	// bits flipped, which uses up one of the two flips.
	length := int(order.Uint16(h[metadataAt-2:]))
	if corrected := correctWithLength(h, length, 2); corrected != nil {
		return corrected
	}
	for bit := range 16 {
		if corrected := correctWithLength(h, length^(1<<bit), 1); corrected != nil {
			return corrected
		}
	}
	return nil
}

// correctWithLength returns the original of the header h, assuming that its metadata has the given
// length and that at most maxFlips other bits have flipped. It returns nil if there is none.
func correctWithLength(h []byte, length, maxFlips int) []byte {
	if length > maxCorrectedMetadata {
		return nil
	}
	candidate := make([]byte, headerBytes)
	copy(candidate, h[:metadataAt+length])
	order.PutUint16(candidate[metadataAt-2:], uint16(length))

	difference := order.Uint32(candidate) ^ checksum(candidate[4:])
	for bits := range matchingFlips(headerSyndromes(metadataAt+length), difference) {
		corrected := flipped(candidate, bits)
		if len(bits) <= maxFlips && hasMagic(corrected) && intactHeader(corrected) {
			return corrected
		}
	}
	return nil
}

// headerSyndromes is like bitSyndromes for the first prefix bytes of a header. A header differs
// from other messages in that its first 32 bits are the checksum, which does not cover itself.
func headerSyndromes(prefix int) map[uint32]int {
	syndromes := bitSyndromes(headerBytes, prefix)
	for syndrome, bit := range syndromes {
		if bit < 32 {
			delete(syndromes, syndrome)
		}
	}

	// A flip in the stored checksum changes the difference by just that bit, so that is its
	// syndrome. The checksum is big-endian, so its lowest bits are in byte 3.
	for bit := range 32 {
		syndromes[1<<bit] = 8*(3-bit/8) + bit%8
	}
	return syndromes
}

// readHeader returns the header at offset, corrected if need be, or nil if it is lost.
func readHeader(fd *os.File, offset int64) (h []byte, corrected bool, err error) {
	h = make([]byte, headerBytes)
	if _, err := fd.ReadAt(h, offset); err != nil {
		return nil, false, err
	}
	if intactHeader(h) {
		return h, false, nil
	}
	h = correctHeader(h)
	return h, h != nil, nil
}

// RepairHeaders corrects flipped bits in the two headers of a file, and reports whether there were
// any. Nobody may be writing to the file. Without the repair, Load would take such a header for a
// torn one and go back to the commit before, and the next commit would overwrite it. If the file
// cannot be read, RepairHeaders does nothing, and leaves it to Load to report that.
func (p *Pool) RepairHeaders(path string) (repaired bool, _ error) {
	fd, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return false, nil
	}
	defer fd.Close()
	for _, offset := range []int64{0, headerBytes} {
		if h, corrected, _ := readHeader(fd, offset); corrected {
			_, err := fd.WriteAt(h, offset)
			err = errors.Join(err, p.Sync(fd))
			if err != nil {
				return false, err
			}
			repaired = true
		}
	}
	return repaired, nil
}
