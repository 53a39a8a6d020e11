package catalog

import (
	"fmt"
	"reflect"
	"slices"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// Level is an upgrade level: it says which commands and formats a cluster may write, and so which
// versions can take part in it. docs/reference/changelog.md lists the levels.
//
// A node that cannot read a command takes its replica of group 0 out of service. So a command that
// needs a higher level is proposed only after the level has been raised, and the level is raised
// only once every node has confirmed that it knows it. There are two commands for that. Upgrade
// takes the cluster to level 3, and only earlier releases propose it. RaiseLevel takes it to any
// higher level.
type Level = level.Level

// Level returns the cluster's upgrade level, which never falls. The level is stored in two fields:
// Upgraded is set from level 3 (level.Tenants) on, and Finalized holds any higher level.
//
// The result is at least level 2 (level.Keyspaces), because every node of this version writes the
// log of version 0.2. Whether the cluster has keyspaces is a separate question, which UsesKeyspaces
// answers.
func (s *View) Level() Level {
	if s.Upgraded {
		return max(level.Tenants, s.Finalized)
	}
	return level.Keyspaces
}

// setLevel is the inverse of Level.
func (s *View) setLevel(l Level) {
	s.Upgraded = l >= level.Tenants
	if l > level.Tenants {
		s.Finalized = l
	}
}

// Machine returns the versions of the embedding program's state machines that the cluster requires
// and may use.
func (s *View) Machine() level.Machine {
	if i, found := s.searchGroup(wire.MetadataGroup); found {
		return s.Groups[i].Machine
	}
	return level.Machine{}
}

// validMachine checks the invariants of the machine versions in a view.
func validMachine(s *View) error {
	for i := range s.Groups {
		switch g := &s.Groups[i]; {
		case g.Machine == level.Machine{}:
			// A group without a version is always valid.
		case g.ID != wire.MetadataGroup || s.Level() < level.Version07:
			return fmt.Errorf("group %d has a machine version, which only group 0 has, from level 7 on", g.ID)
		case g.Machine.Usable > g.Machine.Required:
			return fmt.Errorf("machine version %d is usable, but not required", g.Machine.Usable)
		}
	}
	return nil
}

// Require checks that a feature may be used. needed is the feature's level, and what describes the
// feature for the error. The error has CodeConflict, and names the command with which the operator
// raises the level. Levels up to level.MinServing are never refused here, since a cluster reaches
// them before it serves.
func (s *View) Require(needed Level, what string) error {
	if needed <= max(s.Level(), level.MinServing) {
		return nil
	}
	return &wire.Error{Code: wire.CodeConflict, Detail: s.Level().TooLowFor(needed, what)}
}

// LevelOf returns the level that the cluster must have before c is proposed, and words that name c.
// It is the higher of the level of the command's type and that of the fields which are set in c.
// Older versions cannot read a command of a higher level, and would take group 0 out of service.
func LevelOf(c Change) (needed Level, what string) {
	name := reflect.Indirect(reflect.ValueOf(c)).Type().Name()
	switch c.(type) {
	case Upgrade, RaiseLevel:
		// These commands raise the level, so they cannot require it. The steward checks the nodes'
		// versions instead.
		return level.Base, "the change " + name
	}
	needed, _ = level.OfCommand(name)
	return max(needed, level.OfFields(c)), "the change " + name
}

// Members returns the nodes that apply group 0's log: all that have joined and are not removed.
func (s *View) Members() []wire.NodeID {
	return s.Doubtful(func(Node) bool { return false })
}

// Doubtful returns the nodes that may be too old for an upgrade: those for which fit is false. It
// leaves out the nodes that do not apply group 0's log. Those are the removed nodes, and the nodes
// that an operator has announced but that have not joined yet (mustJoin), whose version is checked
// when they join.
func (s *View) Doubtful(fit func(Node) bool) (ids []wire.NodeID) {
	for _, n := range s.Topology.Nodes {
		mustJoin := n.State == NodeListed && !s.Eligible(n)
		if n.State != NodeRemoved && !mustJoin && !fit(n) {
			ids = append(ids, n.ID)
		}
	}
	return ids
}

// Upgrade takes the cluster to level 3. Each node must be known to run a version with that level:
// either it has registered such a version in the catalog (Node.Upgraded), or it is among Seen, the
// nodes that have confirmed it to the proposer directly. Otherwise the outcome is RefusedVersion,
// and Result.Value is a node that has done neither.
type Upgrade struct{ Seen []wire.NodeID }

// Level returns the level to which c takes the cluster.
func (Upgrade) Level() Level { return level.Tenants }

// Append implements Change.
func (c Upgrade) Append(dst []byte) []byte { return appendChange(dst, kindUpgrade, &c) }

func (c Upgrade) apply(s *pendingView, _ wire.Term) Result {
	if s.Upgraded {
		return Result{Unchanged, 0}
	}
	old := s.Doubtful(func(n Node) bool { return n.Upgraded || slices.Contains(c.Seen, n.ID) })
	if len(old) > 0 {
		return Result{RefusedVersion, uint64(old[0])}
	}
	s.Upgraded = true
	s.Topology.Version++ // so that nodes check their connections again
	return Result{Done, 0}
}

// RaiseLevel takes the cluster to the level To, which is above 3. Each node must have registered a
// program that knows that level. Otherwise the outcome is RefusedVersion, and Result.Value is a
// node that has not.
type RaiseLevel struct {
	To Level `max:"level"`
	// Founders lets a new cluster begin at a high level. It lists the initial members that have
	// confirmed directly to the proposer that they know level To. They count only while no node has
	// registered, and so no node has served. After that, a command with Founders is Unchanged,
	// because only the operator may raise the level of a running cluster.
	Founders []wire.NodeID
	// Machine raises View.Machine too, from level 7 on. Each node must have registered a program
	// that knows Machine.Required. Only founders may make a version usable that an earlier command
	// has not made required.
	Machine level.Machine `record:",optional"`
	// Founding becomes View.Founded. Only founders may give it, from level 8 on.
	Founding wire.Founding `record:",optional"`
}

// Append implements Change.
func (c RaiseLevel) Append(dst []byte) []byte { return appendChange(dst, kindRaiseLevel, &c) }

func (c RaiseLevel) apply(s *pendingView, _ wire.Term) Result {
	machine := s.Machine().Max(c.Machine)
	switch {
	case c.To <= level.Tenants || !c.hasValidMachine(s.View) || !c.hasValidFounding():
		return Result{RefusedInvalid, uint64(c.To)}
	case c.To <= s.Level() && machine == s.Machine(), len(c.Founders) > 0 && s.AnyRegistered():
		return Result{Unchanged, 0}
	}

	old := s.Doubtful(func(n Node) bool {
		knowsBoth := n.Level() >= c.To && level.MachineOf(n.Version) >= c.Machine.Required
		return knowsBoth || slices.Contains(c.Founders, n.ID)
	})
	if len(old) > 0 {
		return Result{RefusedVersion, uint64(old[0])}
	}

	s.raiseTo(c.To)
	if meta, _ := s.FindGroup(wire.MetadataGroup); meta.Machine != machine {
		meta.Machine = machine
		s.putGroup(meta)
	}
	if meta, _ := s.FindGroup(wire.MetadataGroup); c.Founding != wire.FoundingUnknown {
		meta.Founding = c.Founding
		s.putGroup(meta)
	}
	s.Topology.Version++ // so that nodes check their connections again
	return Result{Done, 0}
}

// hasValidFounding reports whether c may have the founding mark that it has.
func (c RaiseLevel) hasValidFounding() bool {
	return c.Founding == wire.FoundingUnknown || (len(c.Founders) > 0 && c.To >= level.Version08)
}

// hasValidMachine reports whether c.Machine keeps the invariants of level.Machine in the catalog s.
func (c RaiseLevel) hasValidMachine(s *View) bool {
	switch {
	case c.Machine == level.Machine{}:
		return true
	case c.To < level.Version07 || c.Machine.Usable > c.Machine.Required:
		return false
	}
	return len(c.Founders) > 0 || c.Machine.Usable <= s.Machine().Required
}
