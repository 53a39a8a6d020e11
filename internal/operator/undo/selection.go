package undo

import (
	"bytes"
	"slices"

	"flotilla/internal/format/mvccwire"
)

// Selection is some keys, or all keys with some prefixes.
type Selection struct {
	// names are the keys or prefixes, sorted and without repetitions.
	names      []string
	isPrefixes bool
}

// Keys selects exactly the given keys.
func Keys(keys ...string) Selection {
	return Selection{names: slices.Compact(slices.Sorted(slices.Values(keys)))}
}

// Prefixes selects the keys that begin with any of the prefixes, which may overlap.
func Prefixes(prefixes ...string) Selection {
	return Selection{names: Keys(prefixes...).names, isPrefixes: true}
}

// All selects every key.
func All() Selection { return Prefixes("") }

// IsExact reports whether s selects single keys, and no prefixes.
func (s Selection) IsExact() bool { return !s.isPrefixes }

// Ranges returns the selected keys as ranges that are sorted and do not overlap.
func (s Selection) Ranges() (ranges []mvccwire.KeyRange) {
	for _, name := range s.names {
		// A prefix sorts before all that extend it.
		if len(ranges) == 0 || !ranges[len(ranges)-1].Contains([]byte(name)) {
			ranges = append(ranges, s.rangeOf(name))
		}
	}
	return ranges
}

func (s Selection) rangeOf(name string) mvccwire.KeyRange {
	if s.isPrefixes {
		return mvccwire.PrefixRange([]byte(name))
	}
	return mvccwire.KeyRange{Key: []byte(name)}
}

// matcher finds the names of a Selection that select no key.
type matcher struct {
	Selection
	// next is the index of the first name that sorts after all keys so far.
	next   int
	missed []string
}

// add records a selected key. Keys must be added in order. If a name selects any key, it selects
// the first one that does not sort before it.
func (m *matcher) add(key []byte) {
	for ; m.next < len(m.names) && bytes.Compare([]byte(m.names[m.next]), key) <= 0; m.next++ {
		if name := m.names[m.next]; !m.rangeOf(name).Contains(key) {
			m.missed = append(m.missed, name)
		}
	}
}

// unmatched returns the names that select none of the added keys.
func (m *matcher) unmatched() []string { return slices.Concat(m.missed, m.names[m.next:]) }
