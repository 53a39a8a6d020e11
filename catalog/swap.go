package catalog

import (
	"fmt"

	"flotilla/raft/wire"
)

// A keyspace is replaced by building its successor under another name, and then swapping the names. Whichever of the two does not have the
// real name has Group.Until set, so that it is deleted in the end even if the node that did the work has died.
//
// The commands below are refused before View.Upgraded is set, and must not be proposed before then: older versions cannot read them.

// PrepareSwap marks the keyspace ID as a successor, and gives it the wishes of the keyspace called Name, if there is one.
type PrepareSwap struct {
	ID    wire.GroupID
	Name  string `max:"name"`
	Until int64
}

// Swap gives Name to the successor ID. Old is the group that has the name, or 0 if it is free; otherwise the outcome is RefusedVersion. That
// group is called OldName from then on, until Until. Its access and wishes go with the name.
type Swap struct {
	ID, Old wire.GroupID
	Name    string `max:"name"`
	OldName string `max:"name"`
	Until   int64
}

// Append implements Change.
func (c PrepareSwap) Append(dst []byte) []byte { return appendChange(dst, kindPrepareSwap, &c) }

// Append implements Change.
func (c Swap) Append(dst []byte) []byte { return appendChange(dst, kindSwap, &c) }

func (c PrepareSwap) apply(s *draft, _ wire.Term) Result {
	g, _ := s.FindGroup(c.ID)
	switch {
	case g.Name == "":
		return Result{RefusedUnknown, uint64(c.ID)}
	case g.Until != 0 || g.Name == c.Name: // the second is a late repetition
		return Result{Unchanged, s.Topology.Version}
	case !s.Upgraded || c.Until <= 0:
		return Result{RefusedInvalid, uint64(c.ID)}
	}
	if id, found := s.Keyspace(c.Name); found {
		old, _ := s.FindGroup(id)
		g.Wishes = old.Wishes
	}
	g.Until = c.Until
	s.putGroup(g)
	return Result{Done, s.Topology.Version}
}

func (c Swap) apply(s *draft, _ wire.Term) Result {
	g, _ := s.FindGroup(c.ID)
	holder, _ := s.NameHolder(c.Name)
	old, _ := s.FindGroup(holder)
	_, oldNameTaken := s.NameHolder(c.OldName)
	switch {
	case g.Name == "":
		return Result{RefusedUnknown, uint64(c.ID)}
	case g.Name == c.Name:
		return Result{Unchanged, s.Topology.Version}
	case holder != c.Old:
		return Result{RefusedVersion, s.Topology.Version}
	case oldNameTaken || holder != 0 && old.Name == "": // the second is an import
		return Result{RefusedName, uint64(holder)}
	case g.Until == 0 || c.Until <= 0 || CheckKeyspaceName(c.Name) != nil || CheckKeyspaceName(c.OldName) != nil || c.Name == c.OldName:
		return Result{RefusedInvalid, uint64(c.ID)}
	}
	if holder != 0 {
		g.Access, g.Wishes = old.Access, old.Wishes
		old.Name, old.Access, old.Until = c.OldName, Access{}, c.Until
		s.putGroup(old)
	}
	g.Name, g.Until = c.Name, 0
	s.putGroup(g)
	return Result{Done, s.Topology.Version}
}

func validSwaps(s *View) error {
	for i := range s.Groups {
		if g := &s.Groups[i]; g.Until != 0 && (g.Name == "" || !s.Upgraded) {
			return fmt.Errorf("group %d has an end, but is no keyspace of an upgraded cluster", g.ID)
		}
	}
	return nil
}
