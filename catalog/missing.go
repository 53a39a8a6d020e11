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

// Missing records that a restore has not brought back a property, which is something that an
// operator had configured, such as the backup or a suspension. `flotilla status` reports the record
// until an operator sets that property, to any value. docs/reference/properties.md has the names.
//
// All records are in one sorted list, which is stored in the catalog's entry for group 0 (called
// meta below). They need upgrade level 5.
type Missing struct {
	// Keyspace is the keyspace whose property is missing, or empty for a property of the cluster.
	// It is a name rather than a group id, so that it can be recorded before the keyspace exists.
	Keyspace string `max:"name"`
	// Name is the name of the property.
	Name string `max:"name"`
	// Value is the value that the property had, as a hint for the operator. It may be empty.
	Value string `max:"hint"`
}

func (m Missing) compare(o Missing) int {
	return cmp.Or(strings.Compare(m.Keyspace, o.Keyspace), strings.Compare(m.Name, o.Name))
}

// WithMissing returns a copy of the sorted list with the added records inserted. An added record
// replaces an existing one for the same property. A Value that is too long to be stored is cleared,
// and records beyond the catalog's limit are dropped.
func WithMissing(list []Missing, added ...Missing) []Missing {
	list = slices.Clone(list)
	for _, m := range added {
		if len(m.Value) > maxMissingValue {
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

// Missing returns the sorted records that currently apply.
//
// The property named property.Keys stands for a keyspace's data, so its record says that the whole
// keyspace is missing. That record applies only while no keyspace has the name. A record of any
// other property of a keyspace applies only while the keyspace exists.
func (s *View) Missing() []Missing {
	meta, _ := s.FindGroup(wire.MetadataGroup)
	// without drops the records for which the function returns true: those that do not apply.
	return without(meta.Missing, func(m Missing) bool {
		_, exists := s.Keyspace(m.Keyspace)
		switch {
		case m.Keyspace == "":
			return false // a record about the cluster always applies
		case m.Name == property.Keys:
			return exists
		default:
			return !exists
		}
	})
}

// SetMissing is the catalog command that changes the list of Missing records. It first removes the
// records of the properties in Back, which have been brought back. They are matched by Keyspace and
// Name. It then adds the records in Missing.
//
// The outcome is RefusedInvalid if the records would exceed the catalog's limit, or the cluster's
// upgrade level is too low for them.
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

// forgetMissing removes the records of a keyspace that is deleted, so that a later keyspace of that
// name starts without them. It does nothing for the empty name of a group that is not a keyspace.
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
		if len(g.Missing) == 0 {
			continue
		}
		allowed := g.ID == wire.MetadataGroup && s.Level() >= level.Version05
		if !allowed || !slices.IsSortedFunc(g.Missing, Missing.compare) {
			return fmt.Errorf("group %d lists what is missing, but out of order, or is not group 0 of a cluster at level 5",
				g.ID)
		}
	}
	return nil
}
