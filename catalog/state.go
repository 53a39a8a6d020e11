package catalog

import (
	"fmt"
	"slices"

	"flotilla/catalog/internal/layout"
	"flotilla/internal/assert"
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
func stateRecords(s *View) records { return recordsWith(s, s.record(keyGroups).Append(nil)) }

// recordsWith returns the records of s with groups as the body of keyGroups.
func recordsWith(s *View, groups []byte) records {
	r := records{}
	for _, key := range s.allRecords() {
		if key == keyGroups {
			r[key] = groups
		} else {
			r[key] = s.record(key).Append(nil)
		}
	}
	return r
}

// parseState reads the records of the present format and validates the whole.
func parseState(r records) (*View, error) {
	s, err := understand(r)
	if err == nil && s.Born {
		if err := s.validate(); err != nil {
			return nil, &CorruptionError{Reason: "it makes no sense", Cause: err}
		}
	}
	return s, err
}

// understand reads the records of the present format.
func understand(r records) (*View, error) {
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
		if err := s.record(key).Parse(r[key]); err != nil {
			return nil, &CorruptionError{Key: key, Reason: "it cannot be understood", Cause: err}
		}
	}
	s.Names, s.Upgraded = namesOf(s.Groups), s.Format == formatUpgraded
	return s, nil
}

// record returns the encoding of the part of s that is stored under key.
func (s *View) record(key string) layout.Field {
	switch id := &s.Identity; key {
	case keyIdentity:
		return layout.Array(layout.Fixed("cluster id", id.ClusterID[:]), layout.Text(&id.ClusterName, maxText), layout.Number(&id.NodeID), layout.Uint(&id.Generation))
	case keyNode:
		return layout.Array(layout.Number(&s.Incarnation))
	case keySettings:
		return layout.Array(layout.Uint(&s.Settings.Groups), layout.Uint(&s.Settings.Replication))
	case keyTopology:
		return layout.Array(layout.Number(&s.Topology.Version), layout.List(&s.Topology.Nodes, maxNodes, nodeField))
	case keyGroups:
		return layout.List(&s.Groups, maxGroups, groupField)
	case keyRouting:
		return layout.Array(layout.Number(&s.Routing.Version), layout.Field{Append: s.Routing.appendShards, Read: s.Routing.readShards})
	case keyProgress:
		return layout.Array(layout.Number(&s.Epoch), layout.Number(&s.EpochTerm), layout.Number(&s.Applied))
	case keyTokens:
		return layout.List(&s.Tokens, maxTokens, tokenField)
	case keyImports:
		return layout.List(&s.Imports, maxImports, importField)
	case keyKeyspaces:
		return layout.Array(layout.UpTo(&s.Spent, maxSpent))
	}
	assert.That(key == keyFormat, "catalog: record %q has no encoding", key)
	return layout.Uint(&s.Format)
}

func nodeField(n *Node) layout.Field {
	return layout.Array(layout.Uint(&n.ID), layout.Text(&n.Addr, maxText), layout.Text(&n.HTTP, maxText),
		layout.Uint(&n.Generation), layout.UpTo(&n.State, 0xff), versionField(n))
}

// versionField holds Version and Upgraded in one text, which all versions read.
func versionField(n *Node) layout.Field {
	return layout.Field{
		Append: func(dst []byte) []byte { return wire.AppendString(dst, n.Registered()) },
		Read:   func(r *wire.Reader) { n.register(r.String(maxVersion)) },
	}
}

func groupField(g *Group) layout.Field {
	since := func(s *Since) layout.Field { return layout.Array(layout.Number(&s.Node), layout.Number(&s.Index)) }
	return layout.Array(
		layout.Number(&g.ID), layout.Text(&g.Kind, maxKind), layout.Nodes(&g.Voters), layout.Nodes(&g.Learners), layout.Number(&g.Leader),
		layout.Members(&g.Origin), layout.Members(&g.Members),
		layout.List(&g.Since, wire.MaxMembers, since), layout.Nodes(&g.Lost), layout.List(&g.Left, maxNodes, since), layout.Bool(&g.Deleted),
		nameField(&g.Name), layout.Bool(&g.Spreading).Optional("spreading", func() bool { return g.Spreading }), accessField(&g.Access),
	)
}

func importField(i *Import) layout.Field {
	return layout.Array(layout.Number(&i.ID), layout.Text(&i.Kind, maxKind), layout.Number(&i.Node), layout.Uint(&i.Token), nameField(&i.Name))
}

// nameField is the name of a keyspace. Without a name, the encoding is one that all versions read.
func nameField(name *string) layout.Field {
	return layout.Text(name, maxName).Optional("name", func() bool { return *name != "" })
}

func tokenField(t *Token) layout.Field {
	return layout.Array(hashField(&t.Hash), layout.Number(&t.Expires))
}

func hashField(hash *[32]byte) layout.Field { return layout.Fixed("hash of a token", hash[:]) }

func (r *Routing) appendShards(b []byte) []byte {
	b = wire.AppendArray(b, wire.Shards)
	for _, g := range r.Shards {
		b = wire.AppendUint(b, uint64(g))
	}
	return b
}

func (r *Routing) readShards(in *wire.Reader) {
	in.Array(wire.Shards)
	for i := range r.Shards {
		r.Shards[i] = wire.GroupID(in.Uint())
	}
}
