// Package check holds the checkers of package hostsim, which simulates a cluster of whole nodes
// (hosts). Each checker is a type that watches one invariant. The simulator reports events to a
// checker's methods, which return an error if the invariant is broken. Where possible, the events
// come from the disk, the network and the state machines, and not from what the Raft engine under
// test says about itself.
//
// The zero value of every checker is ready to use. After an error a checker is of no further use.
// Checkers are not safe for concurrent use.
//
//	var elections check.Elections
//	err := elections.Led(group, term, leader) // an error if another node has led that term
package check

import (
	"encoding/binary"

	"flotilla/raft/wire"
)

// Sum returns a hash of b, which a checker keeps in place of the bytes to compare them later. The
// hash is the same in every process.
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

// at returns a pointer to element i of *s, and first extends the slice if it is too short. A slice
// can stand in for a map, because the ids and log indexes of a simulation are small numbers.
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
