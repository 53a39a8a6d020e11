package catalog

import (
	"fmt"
	"slices"

	"flotilla/epoch"
	"flotilla/internal/format/record"
	"flotilla/internal/util/assert"
	"flotilla/raft/wire"
)

// This file converts between a View and the records in which it is stored. Each record has a key,
// and a body that encodes one part of the View. For example, the record keyRouting holds
// View.Routing. The type records maps the keys to their bodies.
//
// The record keyFormat, with the version of the format, is always there. It is the only one until
// the node has been bootstrapped or has joined a cluster, which sets View.Born. Each of the other
// records is either shared, which means that it is a part of group 0's replicated state, or the
// node's own.
//
// ownKeys are the keys of the node's own records, which differ between nodes.
var ownKeys = []string{keyIdentity, keyNode}

// sharedKeys returns the keys of the records that hold group 0's replicated state.
// View.AppendShared encodes them in this order.
func (s *View) sharedKeys() []string {
	keys := []string{keySettings, keyTopology, keyGroups, keyRouting, keyProgress, keyTokens, keyImports}
	if s.storesSpent() {
		keys = append(keys, keyKeyspaces)
	}
	return keys
}

// storesSpent reports whether s has the record keyKeyspaces, which holds View.Spent.
func (s *View) storesSpent() bool { return s.UsesKeyspaces || s.Spent > 0 }

// allKeys returns the keys of all records of s.
func (s *View) allKeys() []string {
	if !s.Born {
		return []string{keyFormat}
	}
	return slices.Concat([]string{keyFormat}, ownKeys, s.sharedKeys())
}

// stateRecords returns the records of s in the form that parseState reads, in which the one record
// keyGroups holds all groups. The catalog's file differs from that form: there each group has a
// record of its own (see table.go).
func stateRecords(s *View) records { return recordsWith(s, s.appendRecord(nil, keyGroups)) }

// recordsWith returns the records of s, but uses the argument groups as the body of the record
// keyGroups.
func recordsWith(s *View, groups []byte) records {
	r := records{}
	for _, key := range s.allKeys() {
		if key == keyGroups {
			r[key] = groups
		} else {
			r[key] = s.appendRecord(nil, key)
		}
	}
	return r
}

// parseState decodes the records, and checks that the resulting View is consistent.
func parseState(r records) (*View, error) {
	s, err := decodeRecords(r)
	if err == nil && s.Born {
		if err := s.validate(); err != nil {
			return nil, &CorruptionError{Reason: "it is invalid", Cause: err}
		}
	}
	return s, err
}

// decodeRecords decodes records of the present format into a View, without checking its
// consistency.
func decodeRecords(r records) (*View, error) {
	if err := checkFormat(r); err != nil {
		return nil, err
	}
	// Two flags of the View are stored only as the presence of a record. They determine which keys
	// allKeys expects. readRecord corrects UsesKeyspaces if the record says so.
	s := &View{}
	_, s.Born = r[keyIdentity]
	_, s.UsesKeyspaces = r[keyKeyspaces]
	keys := s.allKeys()
	if len(r) != len(keys) {
		return nil, &CorruptionError{Reason: fmt.Sprintf("it holds %d records, want %d", len(r), len(keys))}
	}

	for _, key := range keys {
		in := wire.NewReader(r[key])
		s.readRecord(in, key)
		if err := in.Done(); err != nil {
			return nil, &CorruptionError{Key: key, Reason: "it cannot be understood", Cause: err}
		}
	}
	s.buildIndexes()
	s.setLevelByFormat(s.Format)
	return s, nil
}

// Most records hold one field of View. These three are structs of pointers to the fields that they
// store, through which the codec reads and writes. A tag max names the limit that the codec checks
// when it reads the field.
type (
	nodeRecord struct {
		Incarnation *wire.Incarnation `max:"number"`
	}
	progressRecord struct {
		Epoch     *epoch.Epoch `max:"number"`
		EpochTerm *wire.Term
		Applied   *wire.Index
	}
	keyspacesRecord struct {
		Spent *wire.GroupID `max:"spent"`
		// NoKeyspaces says that the record is there only for Spent.
		NoKeyspaces bool `record:",optional"`
	}
)

// fieldsOfRecord returns a pointer to the part of s that is stored under key, through which the
// codec reads or writes it. record.AtMost wraps such a pointer with a limit on the length of a
// list.
func (s *View) fieldsOfRecord(key string) any {
	switch key {
	case keyIdentity:
		return &s.Identity
	case keyNode:
		return &nodeRecord{&s.Incarnation}
	case keySettings:
		return &s.Settings
	case keyTopology:
		return &s.Topology
	case keyGroups:
		return record.AtMost(maxGroups, &s.Groups)
	case keyRouting:
		return &s.Routing
	case keyProgress:
		return &progressRecord{&s.Epoch, &s.EpochTerm, &s.Applied}
	case keyTokens:
		return record.AtMost(maxTokens, &s.Tokens)
	case keyImports:
		return record.AtMost(maxImports, &s.Imports)
	case keyKeyspaces:
		return &keyspacesRecord{&s.Spent, !s.UsesKeyspaces}
	}
	assert.That(key == keyFormat, "catalog: record %q has no encoding", key)
	return &s.Format
}

// appendRecord appends the body of the record of key.
//
// The topology needs a conversion. A node's flags about upgrades are not stored as fields, but as
// suffixes of its Version text, so that older releases can read the record. Node.Registered adds
// those suffixes, and parseVersion takes them off again.
func (s *View) appendRecord(dst []byte, key string) []byte {
	if key != keyTopology {
		return codec.Append(dst, s.fieldsOfRecord(key))
	}
	nodes := slices.Clone(s.Topology.Nodes)
	for i := range nodes {
		nodes[i].Version = nodes[i].Registered()
	}
	return codec.Append(dst, &Topology{Version: s.Topology.Version, Nodes: nodes})
}

// readRecord reads the body that appendRecord has written for key into s. The part of s that
// belongs to key must still be zero, but UsesKeyspaces must be set if there is a record
// keyKeyspaces.
func (s *View) readRecord(r *wire.Reader, key string) {
	fields := s.fieldsOfRecord(key)
	codec.Read(r, fields)
	if keyspaces, ok := fields.(*keyspacesRecord); ok {
		s.UsesKeyspaces = !keyspaces.NoKeyspaces
		if !s.storesSpent() {
			r.Fail("record of keyspaces", wire.ErrInvalid)
		}
	}
	if key == keyTopology {
		for i, n := range s.Topology.Nodes {
			s.Topology.Nodes[i].parseVersion(n.Version)
		}
	}
}
