package catalog

import (
	"fmt"

	"flotilla/raft/wire"
)

// A catalog has two parts. The shared part is the replicated state of group 0, which is the same on
// all nodes that have applied the same index. The rest belongs to one node: its identity, its
// incarnation (the count of its starts) and the format of its file. This file encodes the shared
// part, so that it can be sent to another node, and initializes a new node's catalog from it.
//
// The encoding is an array. Its first element is a format number. The others are the records that
// sharedKeys lists, each of which holds one part of the state. The record of keyspaces is present
// only if View.storesSpent says so. The format number depends on the cluster's upgrade level:
//
//   - Below level 3 it is formatWithKeyspaces if that record is present, and otherwise
//     sharedFormat.
//   - From level 3 on (View.Upgraded), each level has one number, with or without the record.

// AppendShared appends the shared part of s.
func (s *View) AppendShared(dst []byte) []byte {
	format := uint64(sharedFormat)
	if s.UsesKeyspaces {
		format = formatWithKeyspaces
	}
	// levelFormatOr returns the level's own format number from level 3 on, and otherwise the one
	// chosen above.
	dst = wire.AppendUint(wire.AppendArray(dst, 1+len(s.sharedKeys())), s.levelFormatOr(format))
	for _, key := range s.sharedKeys() {
		dst = s.appendRecord(dst, key)
	}
	return dst
}

// ReadShared decodes and validates what AppendShared has encoded. It returns a *FormatError if this
// version does not know the format.
func ReadShared(b []byte) (View, error) {
	var s View
	r := wire.NewReader(b)
	if len(b) > maxShared {
		r.Fail("shared state", wire.ErrLimit)
	}

	fields, format := r.ArrayLen(maxRecords), r.Uint()
	s.setLevelByFormat(format)
	s.UsesKeyspaces = s.hasKeyspacesRecord(format, fields)
	if r.Err() == nil && (format < sharedFormat || format > newestFormat()) {
		return s, &FormatError{Found: format, Known: newestFormat()}
	}
	if fields != 1+len(s.sharedKeys()) {
		r.Fail("shared state", wire.ErrInvalid)
	}

	for _, key := range s.sharedKeys() {
		s.readRecord(r, key)
	}
	s.buildIndexes()
	if err := r.Done(); err != nil {
		return s, fmt.Errorf("shared state of a catalog: %w", err)
	}
	if err := s.validateShared(); err != nil {
		return s, fmt.Errorf("shared state of a catalog: %w", err)
	}
	return s, nil
}

// hasKeyspacesRecord reports whether an encoding with the given format and number of elements has
// the record of keyspaces. s must have its level, and UsesKeyspaces must still be false.
func (s *View) hasKeyspacesRecord(format uint64, fields int) bool {
	if format == formatWithKeyspaces {
		return true
	}
	// From level 3 on, only the length of the array tells.
	return s.Upgraded && fields > 1+len(s.sharedKeys())
}

// Join initializes the catalog of a node that joins a cluster. It stores the node's identity and
// shared, group 0's state, in one transaction. If the catalog has an identity already, it returns
// ErrBorn.
//
// id.Generation identifies the node's data directory. If shared does not list the node with that
// generation, or lists it as removed, Join returns ErrNotAdmitted. Such a state may be from before
// the cluster admitted this directory. It would then not show that the replicas of the node's
// previous directory are lost.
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
	return c.storeFirstView("join catalog", s)
}

// Refound initializes the catalog of a node of a cluster that is restored from an archive. It
// stores the node's identity and shared, group 0's state, in one transaction. If the catalog has an
// identity already, it returns ErrBorn.
//
// The state must have been prepared for a new cluster. Its epoch must not be 0, and all its nodes
// must be in the state NodeListed, which means that they have not registered a data directory yet.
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
	s.buildIndexes()
	return c.storeFirstView("refound catalog", s)
}
