package steward

import (
	"context"
	"fmt"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/host/bootstrap"
	"flotilla/internal/util/phrase"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// A cluster's upgrade level says which features and formats it may use. Each version of the program
// knows, that is, supports, the levels up to its own level.Top. The cluster's level never falls,
// and may rise only when all nodes know the new level, because an older node could not apply the
// log of group 0 any more.
//
// The level rises in three ways:
//   - The operator finalizes an upgrade (FinalizeUpgrade).
//   - The initial members of a new cluster agree on the top level (BeginAtTop).
//   - A node finds the cluster below level.MinServing (ReachMinLevel, in minlevel.go).
//
// A node makes its level known in two ways. It "registers" it in the catalog when it starts, and it
// "advertises" it to each peer when it connects. levelcheck.go blocks what needs a higher level.
//
// Several functions here call View.Doubtful(fit). Of the nodes that apply the log of group 0, it
// returns those for which fit is false.

// bootstrapPeerTimeouts sets how long BeginAtTop waits for the other initial members to connect, as
// a multiple of the time after which a silent peer counts as down (Config.Silence). One attempt to
// raise the level may take as long.
const bootstrapPeerTimeouts = 3

// UpgradeStatus says how far an upgrade of the cluster has got.
type UpgradeStatus struct {
	// Level is the cluster's upgrade level, and Top the highest one that any of its nodes knows.
	Level, Top catalog.Level
	// Nodes are those that must know a level before the cluster can reach it, by id.
	Nodes []NodeVersion
	// Revoked lists the running nodes whose certificates are revoked. A rise would shut them out.
	Revoked []wire.NodeID

	// machine and topMachine are like Level and Top, for the version of the program's own state
	// machines. A node's version is at the end of its NodeVersion.Version, as in "1.4+m:2".
	machine, topMachine uint32
}

// NodeVersion says which program a node runs, or ran last.
type NodeVersion = struct {
	ID      wire.NodeID
	Version string
	// Level is the highest upgrade level that the program knows, or 0 if the node has never
	// reported it.
	Level catalog.Level
	// Up is true if node ID is the node that has made this status, or is connected to it.
	Up bool
}

// Obstacle returns the reason why FinalizeUpgrade would be refused now, or "".
//
// A node that is down blocks the upgrade even if it last ran the new version, because an operator
// may be downgrading it at this moment.
func (u UpgradeStatus) Obstacle() string {
	var old, down []wire.NodeID
	for _, n := range u.Nodes {
		if n.Level != 0 && (n.Level < u.Top || level.MachineOf(n.Version) < u.topMachine) {
			old = append(old, n.ID)
		} else if !n.Up || n.Level == 0 {
			down = append(down, n.ID)
		}
	}
	waiting := fmt.Sprint("level ", u.Top)
	if u.Level >= u.Top {
		waiting = fmt.Sprint("machine version ", u.topMachine)
	}

	switch {
	case u.Level >= u.Top && u.machine >= u.topMachine:
		// There is nothing to finalize, and so no obstacle.
	case len(old) > 0:
		return fmt.Sprintf("%s needs the new version on every node: upgrade or remove %s",
			waiting, phrase.Nodes(old).Long)
	case len(down) > 0:
		return fmt.Sprintf("%s needs every node to be running: start or remove %s",
			waiting, phrase.Nodes(down).Long)
	case len(u.Revoked) > 0 && u.Level < u.Top:
		return fmt.Sprintf("level %d would shut out %s, whose certificates are revoked: "+
			"issue new ones with `flotilla cert node`, and restart those nodes", u.Top, phrase.Nodes(u.Revoked).Long)
	}
	return ""
}

// UpgradeStatus returns the state of the upgrade as this node knows it.
func (a *Admin) UpgradeStatus() UpgradeStatus { return a.s.upgradeStatus(a.s.cfg.Meta.View()) }

func (s *Steward) upgradeStatus(v *catalog.View) UpgradeStatus {
	u := UpgradeStatus{Level: v.Level(), Top: level.Top, machine: v.Machine().Usable}
	alive := s.alive()
	for _, id := range v.Members() {
		n, _ := v.Topology.Find(id)
		row := NodeVersion{ID: id, Version: n.Version, Level: n.Level(), Up: alive(id)}
		// Generation is 0 for a node that has never registered, so its level is unknown.
		if n.Generation == 0 {
			row.Level = 0
		} else if advertised := s.advertisedLevel(n); row.Up && advertised < row.Level {
			// The node was downgraded, and has yet to register that.
			row.Version, row.Level = "", advertised
		} else if advertised := s.advertisedMachine(n); row.Up && advertised < level.MachineOf(n.Version) {
			// Likewise, with the same version of flotilla.
			row.Version = level.MarkMachine("", advertised)
		}
		u.Nodes = append(u.Nodes, row)
		u.Top = max(u.Top, row.Level)
		u.topMachine = max(u.topMachine, level.MachineOf(row.Version))
		if id == s.cfg.Self {
			// This program counts even before it has registered, as level.Top does.
			u.topMachine = max(u.topMachine, s.advertisedMachine(n))
		}
		if s.cfg.Revoked != nil && s.cfg.Revoked(id) {
			u.Revoked = append(u.Revoked, id)
		}
	}
	return u
}

// FinalizeUpgrade raises the cluster to the highest upgrade level that its nodes know, which turns
// the new features on.
func (a *Admin) FinalizeUpgrade(ctx context.Context) error {
	if err := a.CheckMinLevel(ctx); err != nil {
		return err
	}
	decide := func(v *catalog.View) (catalog.Change, error) {
		u := a.s.upgradeStatus(v)
		if why := u.Obstacle(); why != "" {
			return nil, conflictError("%s", why)
		}
		// There is no obstacle, so no node knows a higher level than this program.
		return catalog.RaiseLevel{To: level.Top, Machine: level.Machine{Required: u.topMachine}}, nil
	}
	u := a.UpgradeStatus()
	to := goal{level: u.Top, machine: u.topMachine}
	if err := a.s.raise(ctx, to, "the operator has finalized the upgrade", decide); err != nil {
		return err
	}
	return a.allowMachineVersion(ctx)
}

// BeginAtTop takes a new cluster to the top level, if all initial members know that level. Each
// initial member calls it before it registers, so no request is served at a lower level. In a
// cluster that is not new it does nothing. It fails only if ctx ends.
//
// The level cannot simply be part of the initial catalog. All initial members must bootstrap with
// the same catalog, and they may run different versions.
func (s *Steward) BeginAtTop(ctx context.Context) error {
	timeout := bootstrapPeerTimeouts * s.cfg.Silence
	for s.isBootstrapping() {
		if err := syncutil.Sleep(ctx, joinPoll); err != nil {
			return err
		}
		// Wait until group 0 has had its first leader, which raises the epoch from 0. A request
		// that is sent before that would be rejected for its stale epoch, and would then wait for
		// its timeout.
		if s.cfg.Meta.View().Epoch == 0 {
			continue
		}
		// Stop if all members have confirmed, if a running one is too old, or if the others have
		// not shown up in time.
		unconfirmed, err := s.proposeTop(ctx)
		if err != nil {
			continue // a failed attempt does not use up the timeout
		}
		timeout -= joinPoll
		if len(unconfirmed) == 0 || len(s.runningBelow(goal{level: level.Top})) > 0 || timeout <= 0 {
			break
		}
	}
	return nil
}

// isBootstrapping reports whether the cluster is new and still below the top level.
func (s *Steward) isBootstrapping() bool {
	v := s.cfg.Meta.View()
	return bootstrap.IsNew(v) && v.Level() < level.Top
}

// proposeTop is one attempt of BeginAtTop. It returns the initial members that have not advertised
// the top level. If there are none, it proposes that level, and lists the members that have
// confirmed it in the command's Founders.
func (s *Steward) proposeTop(ctx context.Context) (unconfirmed []wire.NodeID, err error) {
	ctx, cancel := context.WithTimeout(ctx, bootstrapPeerTimeouts*s.cfg.Silence)
	defer cancel()
	// A newly bootstrapped node hears from a leader only after it has met all initial members. So
	// once CatchUp returns, their levels are known. The others may be serving by then, so check
	// again that the cluster is still new.
	if err := s.cfg.Meta.CatchUp(ctx); err != nil || !s.isBootstrapping() {
		return nil, err
	}
	v := s.cfg.Meta.View()
	unconfirmed = v.Doubtful(func(n catalog.Node) bool { return s.advertisedLevel(n) >= level.Top })
	if len(unconfirmed) == 0 {
		begin := catalog.RaiseLevel{
			To:       level.Top,
			Founders: v.Members(),
			Machine:  s.foundersMachine(v),
			Founding: max(wire.Founding(time.Now().UnixNano()), wire.FoundingUnmarked+1),
		}
		_, err = s.propose(ctx, begin)
	}
	return unconfirmed, err
}

// goal is what every node must know after a rise: an upgrade level, and a version of the program's
// own state machines.
type goal struct {
	level   catalog.Level
	machine uint32
}

func (g goal) reached(v *catalog.View) bool {
	return v.Level() >= g.level && v.Machine().Required >= g.machine
}

// raise takes the cluster to the goal to, unless it has reached it, by proposing the command that
// decide returns. If that command has taken effect, raise reports it to Config.Raised, together
// with cause.
func (s *Steward) raise(
	ctx context.Context,
	to goal,
	cause string,
	decide func(*catalog.View) (catalog.Change, error),
) error {
	if to.reached(s.cfg.Meta.View()) {
		return nil
	}
	return s.Admin().decideAndProposeAtAnyLevel(ctx, func(v *catalog.View) (catalog.Change, error) {
		if to.reached(v) {
			return nil, nil
		}
		return decide(v)
	}, func(r catalog.Result) {
		if r.Outcome == catalog.Done && s.cfg.Raised != nil {
			s.cfg.Raised(to.level, cause)
		}
	})
}

// validateRaise checks a command c that raises the cluster to the goal to, before it goes into
// group 0's log. It returns an error unless the command will take effect. Letting the catalog
// refuse it is not enough, because a refused command stays in the log, and an older node cannot
// read it. This check runs at the leader, since the proposer may be cut off from such a node. The
// error has CodeNotApplied, so the proposer may retry.
func (s *Steward) validateRaise(c catalog.Change, to goal) error {
	v := s.cfg.Meta.View()
	if to.reached(v) {
		return nil
	}
	if old := s.runningBelow(to); len(old) > 0 {
		unknown := fmt.Sprint("upgrade level ", to.level)
		if to.machine > 0 {
			unknown += fmt.Sprint(" with machine version ", to.machine)
		}
		return &wire.Error{
			Code:   wire.CodeNotApplied,
			Detail: fmt.Sprintf("the version on %s does not know %s", phrase.Nodes(old).Long, unknown),
		}
	}

	if r, _ := tryOn(v, c); r.Outcome != catalog.Done {
		return &wire.Error{
			Code:   wire.CodeNotApplied,
			Detail: "the nodes have changed while the upgrade was being finalized",
		}
	}
	return nil
}

// runningBelow returns the connected nodes that do not know a goal.
func (s *Steward) runningBelow(to goal) []wire.NodeID {
	alive := s.alive()
	return s.cfg.Meta.View().Doubtful(func(n catalog.Node) bool {
		return !alive(n.ID) || (s.advertisedLevel(n) >= to.level && s.advertisedMachine(n) >= to.machine)
	})
}

// advertisedLevel returns the highest level that n knew when it last connected, or 0 if it has not
// connected.
func (s *Steward) advertisedLevel(n catalog.Node) catalog.Level {
	if s.cfg.TopLevel == nil {
		return 0
	}
	return s.cfg.TopLevel(n)
}
