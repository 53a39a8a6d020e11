package catalog

import (
	"cmp"
	"fmt"
	"slices"

	"flotilla/raft/wire"
)

// Import is the catalog's record of a group that is being created from an exported state. An import
// has three steps:
//
//  1. BeginImport reserves a group id, and the name if the group is a keyspace.
//  2. The node Node builds the group's first replica. Meanwhile the group gets no other replicas
//     and no requests.
//  3. EndImport replaces the Import by the group, or cancels it.
//
// A cancelled import leaves a tombstone, which is the entry of a deleted group. That keeps the id
// from being used again, and makes the node remove the files that it has written. Kind names the
// group's state machine.
type Import struct {
	ID   wire.GroupID
	Kind string `max:"kind"`
	Node wire.NodeID
	// Token identifies the attempt. The node keeps the tokens of its running imports in memory.
	// After a restart it no longer knows this one, and cancels the import.
	Token uint64
	// Name is reserved for the keyspace that is imported. It is empty for other groups.
	Name string `max:"name" record:",optional"`
	// Provenance says whose data that keyspace has.
	Provenance Provenance `record:",optional"`
}

// BeginImport is the change that reserves a group id for an import by an active node. Result.Value
// is the id. If the change is repeated with the same Token, the result is Unchanged, with the
// same id.
type BeginImport struct {
	Kind  string
	Node  wire.NodeID
	Token uint64
	// Name is the name of the new keyspace, or "" for another kind of group.
	Name string `max:"name" record:",optional"`
	// Provenance says whose data the keyspace has. If Name is reserved against it, the outcome is
	// RefusedReserved.
	Provenance Provenance `record:",optional"`
}

// EndImport is the change that completes or cancels an import. Made says that the replica is
// durable and has the whole state. The group then exists, with the importing node as its only
// voter. If Made is false, the import is cancelled. Result.Value is the topology's version.
type EndImport struct {
	ID    wire.GroupID
	Token uint64
	Made  bool
	// Until, if not 0, says that the keyspace is to replace another one, by a later Swap of names.
	// If no Swap happens, the new keyspace is deleted at this Unix time. Until must be 0 below
	// upgrade level 3 (View.Upgraded).
	Until int64 `record:",optional"`
	// At becomes Tenure.NextSince of the keyspace that had the name, from upgrade level 9 on.
	At int64 `record:",optional"`
}

// Append implements Change.
func (c BeginImport) Append(dst []byte) []byte {
	if c.Name != "" {
		return appendChange(dst, kindImportKeyspace, &c)
	}
	return appendChange(dst, kindBeginImport, &c)
}

// Append implements Change.
func (c EndImport) Append(dst []byte) []byte { return appendChange(dst, kindEndImport, &c) }

func (c BeginImport) apply(s *pendingView, _ wire.Term) Result {
	n, found := s.Topology.Find(c.Node)
	id := s.NextGroupID()
	begun := Import{ID: id, Kind: c.Kind, Node: c.Node, Token: c.Token, Name: c.Name, Provenance: c.Provenance}
	owner, taken := s.NameOwner(c.Name)
	// Look for an import that an earlier copy of this command has begun.
	earlier := slices.IndexFunc(s.Imports, func(i Import) bool {
		return i.Node == c.Node && i.Token == c.Token
	})
	switch {
	case !found:
		return Result{RefusedUnknown, uint64(c.Node)}
	case earlier >= 0:
		return Result{Unchanged, uint64(s.Imports[earlier].ID)}
	case taken:
		return Result{RefusedName, uint64(owner)}
	case s.refusesName(c.Name, c.Provenance):
		return Result{RefusedReserved, 0}
	case n.State != NodeActive || validImport(&begun) != nil:
		return Result{RefusedInvalid, uint64(c.Node)}
	case len(s.Imports) >= maxImports || !s.ensureCapacity():
		return Result{RefusedInvalid, uint64(len(s.Imports))}
	}

	at, _ := s.searchImport(id)
	s.Imports = slices.Insert(slices.Clone(s.Imports), at, begun)
	s.UsesKeyspaces = s.UsesKeyspaces || c.Name != ""
	s.Topology.Version++
	return Result{Done, uint64(id)}
}

func (c EndImport) apply(s *pendingView, _ wire.Term) Result {
	i, found := s.FindImport(c.ID)
	if !found || i.Token != c.Token {
		return Result{RefusedUnknown, uint64(c.ID)}
	}
	// Only a keyspace can have a time of deletion, and only from upgrade level 3 on.
	if c.Until != 0 && (c.Until < 0 || !s.Upgraded || i.Name == "") {
		return Result{RefusedInvalid, uint64(c.ID)}
	}
	// A successor is no new tenant, and has only a temporary name so far.
	i.Provenance.Restores = i.Provenance.Restores || c.Until != 0
	s.finishImport(i, c.Made)
	// The keyspace is to replace another one. Until the Swap it is suspended, and due for deletion
	// at c.Until.
	if c.Made && c.Until != 0 {
		g, _ := s.FindGroup(c.ID)
		s.putGroup(g.setAside(g.Name, c.Until))
	} else if c.Made {
		if g, _ := s.FindGroup(c.ID); i.Provenance.IsUntraced() && s.markUntraced(&g) {
			s.putGroup(g)
		}
		s.beginTenure(i.Name, i.ID, c.At, false)
	}
	return Result{Done, s.Topology.Version}
}

// finishImport ends the import i. It adds the new group to the table if created is true, and a
// tombstone otherwise.
func (s *pendingView) finishImport(i Import, created bool) {
	at, _ := s.searchImport(i.ID)
	s.Imports = slices.Delete(slices.Clone(s.Imports), at, at+1)
	if len(s.Imports) == 0 {
		s.Imports = nil
	}

	// A new group has the importing node as its only voter. Voters lists the wanted voters, and
	// Founded makes them the actual members too. A keyspace is marked as Spreading until it has
	// been copied to a majority of the voters that it is to have. Tenant is a number that tells it
	// from other keyspaces of the same name.
	g := Group{ID: i.ID, Deleted: true}
	if created {
		g = Group{
			ID:        i.ID,
			Kind:      i.Kind,
			Name:      i.Name,
			Spreading: i.Name != "",
			Voters:    []wire.NodeID{i.Node},
		}.Founded()
		g.Tenant = s.TenantOfImport(&i)
		s.giveName(&g, i.Provenance)
	}
	s.putGroup(g)
}

// cancelImports cancels the imports of a node that was removed or lost its disk.
func (s *pendingView) cancelImports(n wire.NodeID) {
	for _, i := range s.Imports {
		if i.Node == n {
			s.finishImport(i, false)
		}
	}
}

// FindImport returns the import under way that has reserved id.
func (s *View) FindImport(id wire.GroupID) (Import, bool) {
	i, found := s.searchImport(id)
	if !found {
		return Import{}, false
	}
	return s.Imports[i], true
}

func (s *View) searchImport(id wire.GroupID) (int, bool) {
	return slices.BinarySearchFunc(s.Imports, id, func(i Import, id wire.GroupID) int {
		return cmp.Compare(i.ID, id)
	})
}

// validImport checks the fields of one import. For Kind it borrows ValidVersion, which only tests
// for visible ASCII characters.
func validImport(i *Import) error {
	if i.ID == wire.MetadataGroup ||
		i.ID > wire.MaxNumber ||
		len(i.Kind) > maxKind ||
		!ValidVersion(i.Kind) ||
		i.Node == wire.NoNode ||
		i.Node > wire.MaxNodeID ||
		i.Token == 0 {
		return fmt.Errorf("import of group %d of kind %q by node %d is invalid", i.ID, i.Kind, i.Node)
	}
	return validName(i.Name, i.Kind)
}

// validImports checks that the imports are sorted by id, and that no group has an id that an import
// has reserved.
func validImports(s *View) error {
	if len(s.Imports) > maxImports {
		return fmt.Errorf("%d imports, %d at most", len(s.Imports), maxImports)
	}
	last := wire.MetadataGroup
	for k := range s.Imports {
		i := &s.Imports[k]
		if err := validImport(i); err != nil {
			return err
		}
		if _, found := s.searchGroup(i.ID); found || i.ID <= last {
			return fmt.Errorf("import of group %d after %d, or of a group that exists", i.ID, last)
		}
		last = i.ID
	}
	return nil
}
