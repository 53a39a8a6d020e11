package check

import (
	"fmt"

	"flotilla/raft/wire"
)

// Logs checks Raft's log matching property (thesis section 3.6.3): two logs that have the same term
// at an index are equal up to that index.
//
// It does not compare whole logs. It checks that all entries with the same index and term have the
// same content, and follow an entry of the same term. The preceding entries then have the same
// index and term too, so the property follows by induction.
type Logs struct {
	groups [][][]storedEntry // by group and index
}

// storedEntry is one entry as some disk held it. An index can have several, one for each term.
type storedEntry struct {
	term, before wire.Term // its own term, and that of the preceding entry
	sum          uint64
}

// Stored checks entries written to a node's disk. before is the term of the preceding entry.
func (c *Logs) Stored(node wire.NodeID, g wire.GroupID, before wire.Term, entries []wire.Entry) error {
	// at returns a pointer to an element, and grows the slice as needed.
	byIndex := at(&c.groups, g)
	for i := range entries {
		e := &entries[i]
		// The entry's kind and data are kept only as one checksum.
		m := storedEntry{e.Term, before, Sum(e.Data) ^ uint64(e.Kind)}
		if e.Term < before {
			return fmt.Errorf("node %d, group %d: entry %d of term %d follows one of term %d",
				node, g, e.Index, e.Term, before)
		}
		if err := m.add(at(byIndex, e.Index)); err != nil {
			return fmt.Errorf("node %d, group %d, entry %d of term %d: %w", node, g, e.Index, e.Term, err)
		}
		before = e.Term
	}
	return nil
}

// add compares m with known, the entries seen so far at the same index. If one has the same term,
// add returns an error unless it equals m. If none has, add appends m to known.
func (m storedEntry) add(known *[]storedEntry) error {
	for _, k := range *known {
		if k.term == m.term {
			switch {
			case k.sum != m.sum:
				return fmt.Errorf("another node holds other data")
			case k.before != m.before:
				return fmt.Errorf("it follows term %d here and term %d elsewhere", m.before, k.before)
			}
			return nil
		}
	}
	*known = append(*known, m)
	return nil
}
