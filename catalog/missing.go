package catalog

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"flotilla/internal/format/level"
	"flotilla/internal/format/property"
	"flotilla/raft/wire"
)

// Missing records that a restore has not brought back a property, such as the backup or a
// suspension. Status reports it until an operator sets that property, to any value.
// docs/reference/properties.md has the names.
type Missing struct {
	// Keyspace is empty for a property of the cluster. It is a name and no group, so that it can be
	// recorded before the keyspace exists.
	Keyspace string `max:"name"`
	Name     string `max:"name"`
	// Value says what the property was. It may be empty.
	Value string `max:"hint"`
}

func (m Missing) compare(o Missing) int {
	return cmp.Or(strings.Compare(m.Keyspace, o.Keyspace), strings.Compare(m.Name, o.Name))
}

// WithMissing returns a sorted copy of list that has the added records too, in place of any for the
// same property. It leaves out a Value that is too long to be stored, and the records beyond the
// catalog's limit.
func WithMissing(list []Missing, added ...Missing) []Missing {
	list = slices.Clone(list)
	for _, m := range added {
		if len(m.Value) > maxHint {
			m.Value = ""
		}
		if i, found := slices.BinarySearchFunc(list, m, Missing.compare); found {
			list[i] = m
		} else if len(list) < maxMissing {
			list = slices.Insert(list, i, m)
		}
	}
	return list
}

// Missing returns what the cluster and its keyspaces are missing now, sorted. Keys are missing only
// while no keyspace has the name, and all else only while one has.
func (s *View) Missing() []Missing {
	meta, _ := s.FindGroup(wire.MetadataGroup)
	return without(meta.Missing, func(m Missing) bool {
		_, exists := s.Keyspace(m.Keyspace)
		return m.Keyspace != "" && exists == (m.Name == property.Keys)
	})
}

// SetMissing removes the records with the Keyspace and Name of those in Back, and then adds those
// in Missing. If they do not fit, the outcome is RefusedInvalid.
type SetMissing struct {
	Back, Missing []Missing `max:"missing"`
}

// Append implements Change.
func (c SetMissing) Append(dst []byte) []byte { return appendChange(dst, kindSetMissing, &c) }

func (c SetMissing) apply(s *pendingView, _ wire.Term) Result {
	meta, found := s.FindGroup(wire.MetadataGroup)
	kept := without(meta.Missing, func(m Missing) bool {
		return slices.ContainsFunc(c.Back, func(back Missing) bool { return back.compare(m) == 0 })
	})
	next := WithMissing(kept, c.Missing...)
	switch {
	case !found || s.Level() < level.Version05 || len(kept)+len(c.Missing) > maxMissing:
		return Result{RefusedInvalid, 0}
	case slices.Equal(next, meta.Missing):
		return Result{Unchanged, s.Topology.Version}
	}
	meta.Missing = next
	s.putGroup(meta)
	return Result{Done, s.Topology.Version}
}

// forgetMissing removes the records of a keyspace that is deleted, so that a later one of that name
// starts without them.
func (s *pendingView) forgetMissing(keyspace string) {
	meta, _ := s.FindGroup(wire.MetadataGroup)
	kept := without(meta.Missing, func(m Missing) bool {
		return keyspace != "" && m.Keyspace == keyspace
	})
	if len(kept) < len(meta.Missing) {
		meta.Missing = kept
		s.putGroup(meta)
	}
}

func validMissing(s *View) error {
	for i := range s.Groups {
		g := &s.Groups[i]
		if len(g.Missing) > 0 &&
			(g.ID != wire.MetadataGroup ||
				s.Level() < level.Version05 ||
				!slices.IsSortedFunc(g.Missing, Missing.compare)) {
			return fmt.Errorf("group %d lists what is missing, but out of order, or is not group 0 of a cluster at level 5",
				g.ID)
		}
	}
	return nil
}
