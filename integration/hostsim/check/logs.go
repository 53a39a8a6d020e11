package check

import (
	"fmt"

	"flotilla/raft/wire"
)

// Logs checks that two logs that agree on the term at an index agree on everything up to it (log
// matching, thesis section 3.6.3).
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
	byIndex := at(&c.groups, g)
	for i := range entries {
		e := &entries[i]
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

// add adds m to what is known of its index, and compares it with an entry of the same term.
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
