package steward

import (
	"context"
	"fmt"
	"math"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// The version of the embedding program's state machines (level.Machine) rises in two steps, both in
// FinalizeUpgrade. The command that raises the level also makes the version required. Once every
// node has stored that, a second command makes it usable.
//
// With one step, a node could receive a new command before it hears of the rise. If it then started
// with the old program and reached no peer, nothing would keep that program from the command.

// confirmPeerTimeouts sets how long FinalizeUpgrade waits for the nodes to store a step, as a
// multiple of the time after which a silent peer counts as down (Config.Silence).
const confirmPeerTimeouts = 10

// allowMachineVersion takes the second step, unless the required version is usable already.
func (a *Admin) allowMachineVersion(ctx context.Context) error {
	stored := a.s.cfg.Meta.View()
	required := stored.Machine().Required
	if stored.Machine().Usable >= required {
		return nil
	}
	if silent := a.s.unconfirmed(ctx, stored); len(silent) > 0 {
		return conflictError("older programs are refused from now on, but the commands of machine version %d "+
			"wait until every node knows that: start or remove %s, and finalize again",
			required, phrase.Nodes(silent).Long)
	}

	allow := catalog.RaiseLevel{To: stored.Level(), Machine: level.Machine{Required: required, Usable: required}}
	decide := func(*catalog.View) (catalog.Change, error) { return allow, nil }
	if err := a.decideAndProposeResult(ctx, decide, func(catalog.Result) {}); err != nil {
		return err
	}
	// Let the nodes apply this step too, so that the caller's next command is accepted at any of
	// them. A node that is late only refuses such a command for a moment.
	a.s.unconfirmed(ctx, a.s.cfg.Meta.View())
	return nil
}

// unconfirmed returns the nodes that do not confirm in time that they have stored the catalog v.
func (s *Steward) unconfirmed(ctx context.Context, v *catalog.View) []wire.NodeID {
	if s.cfg.Unconfirmed == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, confirmPeerTimeouts*s.cfg.Silence)
	defer cancel()
	return s.cfg.Unconfirmed(ctx, v)
}

// foundersMachine returns the machine version at which a new cluster begins: the lowest that one of
// its initial members knows. It needs only one step, because no older program has run there.
func (s *Steward) foundersMachine(v *catalog.View) level.Machine {
	lowest := uint32(math.MaxUint32)
	for _, id := range v.Members() {
		n, _ := v.Topology.Find(id)
		lowest = min(lowest, s.advertisedMachine(n))
	}
	return level.Machine{Required: lowest, Usable: lowest}
}

// advertisedMachine returns the machine version that n knew when it last connected.
func (s *Steward) advertisedMachine(n catalog.Node) uint32 {
	if s.cfg.MachineVersion == nil {
		return 0
	}
	return s.cfg.MachineVersion(n)
}

// checkJoinerVersion refuses a node that joins, or returns with a new disk, if its program is too
// old for the cluster. version is the text with which the node would register.
func checkJoinerVersion(v *catalog.View, version string) error {
	if known, required := level.MachineOf(version), v.Machine().Required; known < required {
		return &wire.Error{Code: wire.CodeConflict, Detail: fmt.Sprintf(
			"the cluster is at machine version %d, and this program knows %d: run the newer program, then join",
			required, known)}
	}
	if catalog.LevelOfVersion(version) < level.MinServing {
		return errOlderThanMinLevel
	}
	if v.Bars(version) {
		return errNeedsUpgrade
	}
	return nil
}
