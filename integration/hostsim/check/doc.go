// Package check holds the invariants of whole hosts, one type each. The simulator reports events to
// a checker's methods, which return an error if the invariant is broken. Where possible, events
// come from the disk, the wire and the machines, not from the engine's own status.
//
// The zero value of every checker is ready. After an error a checker is of no further use. Not safe
// for concurrent use.
//
//	var elections check.Elections
//	err := elections.Led(group, term, leader) // an error if another node has led that term
package check

import (
	"encoding/binary"

	"flotilla/raft/wire"
)

// Sum digests bytes, to compare them later. It is the same in every process.
func Sum(b []byte) uint64 {
	h := uint64(14695981039346656037)
	for ; len(b) >= 8; b = b[8:] {
		h = (h ^ binary.LittleEndian.Uint64(b)) * 1099511628211
		h ^= h >> 29
	}
	for _, c := range b {
		h = (h ^ uint64(c)) * 1099511628211
	}
	return h ^ h>>31
}

// at returns element i of *s, which grows if need be. Groups, nodes and entries of a simulation
// have small numbers.
func at[T any, I wire.GroupID | wire.NodeID | wire.Index](s *[]T, i I) *T {
	if more := int(i) + 1 - len(*s); more > 0 {
		*s = append(*s, make([]T, more)...)
	}
	return &(*s)[i]
}

// set stores v in *m, which is made if need be.
func set[K comparable, V any](m *map[K]V, k K, v V) {
	if *m == nil {
		*m = map[K]V{}
	}
	(*m)[k] = v
}
