// Package selection limits a request for status to some keyspaces, so that its cost does not grow
// with the fleet. It applies to a plain status, a report, a survey and the list of keyspaces.
//
// A selection only allows a node to leave things out. It may answer with everything, so a caller
// still looks for its own rows.
//
// An answer that does leave things out has:
//   - the selected keyspaces and groups, and group 0, each as the whole answer would have it;
//   - all nodes, without their counts of replicas and leaderships, and without their disk space;
//   - the number of all keyspaces, and no other total;
//   - the verdict Partial, unless it is a plain status, which has none.
package selection

import (
	"context"
	"slices"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/format/record"
	"flotilla/raft/wire"
)

// Partial stands in the place of the verdict in a report or survey that leaves things out. Nothing
// about the health of the cluster follows from such a status.
const Partial = "partial"

const (
	// maxItems bounds the names and the groups of a Set that is sent. For more, the whole answer
	// costs little more.
	maxItems = 1024
	// maxNameBytes is the length of the longest name of a keyspace, which is a DNS label.
	maxNameBytes = 63
)

var codec = record.Codec{Limits: record.Limits{"items": maxItems}}

// Set selects keyspaces and groups. A name selects the keyspace that has it, and those that have
// lost it and still exist. The zero value selects only group 0, which every Set does.
//
// Both lists are sorted, have no duplicates, and are never changed in place.
type Set struct {
	Names  []string       `max:"items"`
	Groups []wire.GroupID `max:"items"`
}

// Names returns the Set of these names.
func Names(names ...string) Set { return Set{}.Union(Set{Names: names}) }

// Groups returns the Set of these groups.
func Groups(ids ...wire.GroupID) Set { return Set{}.Union(Set{Groups: ids}) }

// Union returns a Set that selects all that s or other does. The lists of other need not be sorted.
func (s Set) Union(other Set) Set {
	names, groups := slices.Concat(s.Names, other.Names), slices.Concat(s.Groups, other.Groups)
	names = slices.DeleteFunc(names, func(name string) bool { return len(name) > maxNameBytes })
	slices.Sort(names)
	slices.Sort(groups)
	return Set{Names: slices.Compact(names), Groups: slices.Compact(groups)}
}

// In returns s with the groups that its names select in the catalog v.
func (s Set) In(v *catalog.View) Set {
	var ids []wire.GroupID
	for _, name := range s.Names {
		if id, found := v.Keyspace(name); found {
			ids = append(ids, id)
		}
	}
	for g := range v.Live() {
		if g.FormerName != "" && s.hasName(g.FormerName) {
			ids = append(ids, g.ID)
		}
	}
	return s.Union(Set{Groups: ids})
}

func (s Set) hasName(name string) bool {
	_, found := slices.BinarySearch(s.Names, name)
	return found
}

// HasGroup reports whether s selects a group by its id.
func (s Set) HasGroup(id wire.GroupID) bool {
	_, found := slices.BinarySearch(s.Groups, id)
	return found || id == wire.MetadataGroup
}

// Has reports whether s selects the keyspace k.
func (s Set) Has(k protocol.KeyspaceStatus) bool {
	_, ownName := serving.StageOf(k)
	return s.HasGroup(k.Group) || s.hasName(k.Name) || s.hasName(ownName)
}

// Narrow returns the part of st that s selects, without any findings. st is not changed.
func (s Set) Narrow(st *protocol.Status) *protocol.Status {
	part := &protocol.Status{
		Cluster:        st.Cluster,
		ClusterID:      st.ClusterID,
		Epoch:          st.Epoch,
		Node:           st.Node,
		Nodes:          slices.Clone(st.Nodes),
		KeyspaceTotals: protocol.KeyspaceTotals{Count: st.KeyspaceTotals.Count},
	}
	if st.Verdict != "" {
		part.Verdict = Partial
	}
	for i := range part.Nodes {
		part.Nodes[i].Replicas, part.Nodes[i].Leads = 0, 0
	}

	var named []wire.GroupID
	for _, k := range st.Keyspaces {
		if s.Has(k) {
			part.Keyspaces = append(part.Keyspaces, k)
			named = append(named, k.Group)
		}
	}
	s = s.Union(Set{Groups: named})
	for _, g := range st.Groups {
		if s.HasGroup(g.ID) {
			part.Groups = append(part.Groups, g)
		}
	}
	part.Normalize()
	return part
}

// Fits reports whether s is small enough to be sent.
func (s Set) Fits() bool { return len(s.Names) <= maxItems && len(s.Groups) <= maxItems }

// Decode reads the result of Encoded.
func Decode(encoded []byte) (Set, error) {
	var sent Set
	err := codec.Unmarshal(encoded, &sent)
	return Set{}.Union(sent), err
}

type setKey struct{}

// With returns a context in which a client asks only for what s selects. Pass it to one call, and
// keep it from any other, which may need the whole answer.
func With(ctx context.Context, s Set) context.Context {
	if !s.Fits() {
		return Everything(ctx)
	}
	return context.WithValue(ctx, setKey{}, codec.Marshal(&s))
}

// Everything undoes With.
func Everything(ctx context.Context) context.Context { return context.WithValue(ctx, setKey{}, nil) }

// Encoded returns the record of the Set in ctx, or nil if everything is asked for.
func Encoded(ctx context.Context) []byte {
	encoded, _ := ctx.Value(setKey{}).([]byte)
	return encoded
}
