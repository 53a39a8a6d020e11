package catalog

import (
	"fmt"

	"flotilla/raft/wire"
)

// AppendShared appends group 0's part of s, which is the same on all nodes at the same Applied:
// everything but the file's format, the identity and the incarnation.
func (s *View) AppendShared(dst []byte) []byte {
	format := uint64(sharedFormat)
	if s.UsesKeyspaces {
		format = formatWithKeyspaces
	}
	// The encoding is an array of the format and then the records. From upgrade level 3 on, the
	// level's format takes the place of the one chosen above.
	dst = wire.AppendUint(wire.AppendArray(dst, 1+len(s.sharedRecords())), s.formatOr(format))
	for _, key := range s.sharedRecords() {
		dst = s.appendRecord(dst, key)
	}
	return dst
}

// ReadShared reads what AppendShared appends, of this version's format, and validates it.
func ReadShared(b []byte) (View, error) {
	var s View
	r := wire.NewReader(b)
	if len(b) > maxShared {
		r.Fail("shared state", wire.ErrLimit)
	}

	fields, format := r.ArrayLen(maxRecords), r.Uint()
	s.setLevelByFormat(format)
	// Below upgrade level 3, the format says whether there is a record of keyspaces. From level 3
	// on (Upgraded), only an additional field shows it. sharedRecords includes that record once
	// UsesKeyspaces is set.
	s.UsesKeyspaces = format == formatWithKeyspaces || s.Upgraded && fields > 1+len(s.sharedRecords())
	if r.Err() == nil && (format < sharedFormat || format > newestFormat()) {
		return s, &FormatError{Found: format, Known: newestFormat()}
	}
	if fields != 1+len(s.sharedRecords()) {
		r.Fail("shared state", wire.ErrInvalid)
	}

	for _, key := range s.sharedRecords() {
		s.readRecord(r, key)
	}
	s.Names = namesOf(s.Groups)
	if err := r.Done(); err != nil {
		return s, fmt.Errorf("shared state of a catalog: %w", err)
	}
	if err := s.validateShared(); err != nil {
		return s, fmt.Errorf("shared state of a catalog: %w", err)
	}
	return s, nil
}

// Join stores a joiner's identity and group 0's state in one transaction. If there is an identity,
// it returns ErrBorn. If shared has not admitted id's generation, it returns ErrNotAdmitted: such a
// state would not show which replicas this directory lacks.
func (c *Catalog) Join(id Identity, shared *View) error {
	s := *shared
	s.Born, s.Identity, s.Incarnation = true, id, 0
	if err := s.validate(); err != nil {
		return fmt.Errorf("join catalog: %w", err)
	}
	self, _ := s.Topology.Find(id.NodeID)
	if self.Generation != id.Generation || self.State == NodeRemoved {
		return fmt.Errorf("join catalog: %w", ErrNotAdmitted)
	}
	return c.begin("join catalog", s)
}

// Refound bootstraps a node of a restored cluster with its identity and group 0's state, in one
// transaction. If there is an identity, it returns ErrBorn. It refuses a state with a registered
// node or without an epoch, which was not prepared for a new cluster.
func (c *Catalog) Refound(id Identity, shared *View) error {
	s := *shared
	s.Born, s.Identity, s.Incarnation = true, id, 0
	if err := s.validate(); err != nil {
		return fmt.Errorf("refound catalog: %w", err)
	}
	for _, n := range s.Topology.Nodes {
		if n.State != NodeListed {
			return fmt.Errorf("refound catalog: node %d is %s", n.ID, n.State)
		}
	}
	if s.Epoch == 0 {
		return fmt.Errorf("refound catalog: no epoch")
	}
	s.Names = namesOf(s.Groups)
	return c.begin("refound catalog", s)
}
