package tree

import (
	"bytes"
	"errors"
	"hash/crc32"
	"iter"
	"os"
)

// A checksum can locate flipped bits, because each bit changes it in a way of its own. But n bits
// of garbage look like one flip with odds of n in 2^32, and like two with odds of n*n in 2^33. So
// whoever uses a correction needs further evidence for it.

const (
	// maxFlipped is the size of the largest node in which flipped bits are looked for. The search
	// takes some 200 times that memory.
	maxFlipped = 16 << 10
	// metadataAt is where a header's metadata begins, after its length.
	metadataAt = 4 + len(magic) + 34
	// maxCorrectedMetadata is above the length of metadata with all alarms raised.
	maxCorrectedMetadata = 600
)

// bitSyndromes maps each change of the checksum of size bytes that one flip in the first of them
// can cause to the number of that bit.
func bitSyndromes(size, first int) map[uint32]int {
	bits, effect := make(map[uint32]int, 8*first), uint32(1)
	for bit := 8*size - 1; bit >= 0; bit-- {
		effect = effect>>1 ^ crc32.Castagnoli&-(effect&1)
		if bit < 8*first {
			bits[effect] = bit
		}
	}
	return bits
}

// matchingFlips yields the sets of at most two bits whose flips change a checksum by difference.
func matchingFlips(bits map[uint32]int, difference uint32) iter.Seq[[]int] {
	return func(yield func([]int) bool) {
		if difference == 0 {
			yield(nil)
			return
		}
		if bit, found := bits[difference]; found {
			yield([]int{bit}) // CRC-32C tells an odd number of flips from an even one
			return
		}
		for effect, a := range bits {
			if b, found := bits[difference^effect]; found && a < b && !yield([]int{a, b}) {
				return
			}
		}
	}
}

func flipped(b []byte, bits []int) []byte {
	b = bytes.Clone(b)
	for _, bit := range bits {
		b[bit/8] ^= 1 << (bit % 8)
	}
	return b
}

// corrections yields the well-formed nodes with the checksum sum that differ from n in one or two
// bits, and those bits.
func (n node) corrections(sum uint32) iter.Seq2[node, []int] {
	return func(yield func(node, []int) bool) {
		if len(n) > maxFlipped {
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

// correctHeader returns the header that h was, or nil. It undoes any damage after the metadata,
// where a header has zeros, and two flipped bits in the rest. That rest lies in one sector, so
// garbage has no magic.
func correctHeader(h []byte) []byte {
	if order.Uint64(h[4:]) == 0 { // a file's first commit leaves one header unwritten
		return nil
	}
	for i := range 17 { // the metadata's length as it is, and then with each of its bits flipped
		length := int(order.Uint16(h[metadataAt-2:])) ^ 1<<i>>1
		if length > maxCorrectedMetadata {
			continue
		}

		c := make([]byte, headerBytes)
		copy(c, h[:metadataAt+length])
		order.PutUint16(c[metadataAt-2:], uint16(length))
		bits := bitSyndromes(headerBytes, metadataAt+length)
		for effect, bit := range bits {
			if bit < 32 {
				delete(bits, effect)
			}
		}

		for bit := range 32 { // those of the checksum itself
			bits[1<<bit] = 8*(3-bit/8) + bit%8
		}
		for found := range matchingFlips(bits, order.Uint32(c)^checksum(c[4:])) {
			if c := flipped(c, found); len(found)+min(i, 1) <= 2 && hasMagic(c) && intactHeader(c) {
				return c
			}
		}
	}
	return nil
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

// RepairHeaders corrects flipped bits in the headers of a file that nobody writes, and reports
// whether there were any. Load would take such a header for a torn one and go back to the commit
// before, and the next commit would overwrite it. A file that cannot be read is left to Load.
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
