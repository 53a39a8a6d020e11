package disktest

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
)

// This file finds the parts of a keyspace's file, so that tests can damage chosen parts and tell
// what they have hit.
//
// A keyspace's file begins with two headers. Each has the number of a commit, a reference to the
// root of a B-tree, and a "note" of variable length, which is followed by zeros. The header with
// the higher commit number is the current one. See internal/format/FORMAT.md.
const (
	headerBytes = 4096

	// Offsets within a header.
	commitAt     = 9
	rootAt       = 17
	noteLengthAt = 41
	noteAt       = 43
)

// Span is the range of bytes [From, To) in a file.
type Span struct{ From, To int }

// Of returns the span's bytes in file.
func (s Span) Of(file []byte) []byte { return file[s.From:s.To] }

// Layout says where the parts of a file's last commit are.
type Layout struct {
	// Header is the current header, without the zeros after its note.
	Header Span
	// Branches and Leaves are the nodes of the tree. The first branch is the root. The leaves are
	// in the order of their keys.
	Branches, Leaves []Span
	// Entries maps each key in the leaves to the bytes of its entry.
	Entries map[string]Span
}

// ReadLayout returns the layout of an intact file.
func ReadLayout(file []byte) *Layout {
	at := 0
	if binary.BigEndian.Uint64(file[headerBytes+commitAt:]) > binary.BigEndian.Uint64(file[commitAt:]) {
		at = headerBytes
	}
	l := &Layout{
		Header:  Span{at, at + noteAt + int(binary.BigEndian.Uint16(file[at+noteLengthAt:]))},
		Entries: map[string]Span{},
	}
	l.add(file, file[at+rootAt:])
	return l
}

// add records the node that ref refers to, and its subtree.
//
// A reference begins with the node's offset (8 bytes) and length (4). A node begins with a byte
// that is 0 for a leaf, the number of entries (2), and their offsets (4 each). An entry begins with
// the length of its key and the key. In a branch, the reference of a child follows.
func (l *Layout) add(file, ref []byte) {
	at := int(binary.BigEndian.Uint64(ref))
	node := Span{at, at + int(binary.BigEndian.Uint32(ref[8:]))}
	leaf := file[at] == 0
	if leaf {
		l.Leaves = append(l.Leaves, node)
	} else {
		l.Branches = append(l.Branches, node)
	}

	// offset returns where entry i begins in the file. The list has one offset more, for the end of
	// the last entry.
	offset := func(i int) int { return at + int(binary.BigEndian.Uint32(file[at+3+4*i:])) }
	for i := range int(binary.BigEndian.Uint16(file[at+1:])) {
		entry := Span{offset(i), offset(i + 1)}
		size, skip := binary.Uvarint(entry.Of(file))
		rest := entry.Of(file)[skip:]
		if leaf {
			l.Entries[string(rest[:size])] = entry
		} else {
			l.add(file, rest[size:])
		}
	}
}

// Flip returns a copy of file with one to ten flipped bits. The headers and the branches are small,
// so they are chosen on purpose. Of 12 flips, on average 7 hit a leaf, 2 a branch, 1 the current
// header, 1 either header, and 1 any byte of the file.
func (l *Layout) Flip(file []byte, r *rand.Rand) []byte {
	file = bytes.Clone(file)
	for range 1 + r.IntN(10) {
		in := l.Leaves[r.IntN(len(l.Leaves))]
		switch r.IntN(12) {
		case 0:
			in = l.Header
		case 1:
			in = Span{0, 2 * headerBytes}
		case 2, 3:
			in = l.Branches[r.IntN(len(l.Branches))]
		case 4:
			in = Span{0, len(file)}
		}
		in.Of(file)[r.IntN(in.To-in.From)] ^= 1 << r.IntN(8)
	}
	return file
}

// Hits lists the bytes of the header and the tree that differ between before and after. For
// example, "leaf 3+120" is byte 120 of Leaves[3].
func (l *Layout) Hits(before, after []byte) (hits []string) {
	for kind, spans := range map[string][]Span{"header": {l.Header}, "branch": l.Branches, "leaf": l.Leaves} {
		for i, s := range spans {
			for at := s.From; at < s.To; at++ {
				if before[at] != after[at] {
					hits = append(hits, fmt.Sprintf("%s %d+%d", kind, i, at-s.From))
				}
			}
		}
	}
	slices.Sort(hits)
	return hits
}

// IntactEntries tells whether several damaged files together still have all entries. It maps each
// entry's key to whether at least one of the files has that entry intact.
type IntactEntries map[string]bool

// Add records a file, given its content before and after the damage.
func (c IntactEntries) Add(before, after []byte) {
	for key, at := range ReadLayout(before).Entries {
		c[key] = c[key] || bytes.Equal(at.Of(before), at.Of(after))
	}
}

// AllIntact reports whether each entry is intact in at least one file.
func (c IntactEntries) AllIntact() bool {
	for _, intact := range c {
		if !intact {
			return false
		}
	}
	return true
}
