package catalog

import (
	"fmt"
	"slices"

	"flotilla/epoch"
	"flotilla/internal/format/record"
	"flotilla/internal/util/assert"
	"flotilla/raft/wire"
)

// ownRecords are the keys of the records that differ between nodes, apart from the format.
var ownRecords = []string{keyIdentity, keyNode}

// sharedRecords returns the keys of group 0's state, in the order of AppendShared.
func (s *View) sharedRecords() []string {
	keys := []string{keySettings, keyTopology, keyGroups, keyRouting, keyProgress, keyTokens, keyImports}
	if s.UsesKeyspaces {
		keys = append(keys, keyKeyspaces)
	}
	return keys
}

// allRecords returns the keys of all records of s.
func (s *View) allRecords() []string {
	if !s.Born {
		return []string{keyFormat}
	}
	return slices.Concat([]string{keyFormat}, ownRecords, s.sharedRecords())
}

// stateRecords returns the records of s with all groups in one, as parseState reads them.
func stateRecords(s *View) records { return recordsWith(s, s.appendRecord(nil, keyGroups)) }

// recordsWith returns the records of s with groups as the body of keyGroups.
func recordsWith(s *View, groups []byte) records {
	r := records{}
	for _, key := range s.allRecords() {
		if key == keyGroups {
			r[key] = groups
		} else {
			r[key] = s.appendRecord(nil, key)
		}
	}
	return r
}

// parseState reads the records of the present format and validates the whole.
func parseState(r records) (*View, error) {
	s, err := decodeRecords(r)
	if err == nil && s.Born {
		if err := s.validate(); err != nil {
			return nil, &CorruptionError{Reason: "it is invalid", Cause: err}
		}
	}
	return s, err
}

// decodeRecords reads the records of the present format.
func decodeRecords(r records) (*View, error) {
	if err := checkFormat(r); err != nil {
		return nil, err
	}
	s := &View{}
	_, s.Born = r[keyIdentity]
	_, s.UsesKeyspaces = r[keyKeyspaces]
	keys := s.allRecords()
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
	s.Names = namesOf(s.Groups)
	s.setLevelByFormat(s.Format)
	return s, nil
}

// These records are not a single field of View. Each is a struct of pointers to the fields that it
// stores, through which the codec reads and writes.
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
	}
)

// part returns, for the codec, the part of s that is stored under key.
func (s *View) part(key string) any {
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
		return &keyspacesRecord{&s.Spent}
	}
	assert.That(key == keyFormat, "catalog: record %q has no encoding", key)
	return &s.Format
}

// appendRecord appends the record of key. A node's Version and its suffixes are stored in one text,
// which all versions read.
func (s *View) appendRecord(dst []byte, key string) []byte {
	if key != keyTopology {
		return codec.Append(dst, s.part(key))
	}
	nodes := slices.Clone(s.Topology.Nodes)
	for i := range nodes {
		nodes[i].Version = nodes[i].Registered()
	}
	return codec.Append(dst, &Topology{Version: s.Topology.Version, Nodes: nodes})
}

// readRecord reads what appendRecord appends. That part of s must be zero.
func (s *View) readRecord(r *wire.Reader, key string) {
	codec.Read(r, s.part(key))
	if key == keyTopology {
		for i, n := range s.Topology.Nodes {
			s.Topology.Nodes[i].parseVersion(n.Version)
		}
	}
}
