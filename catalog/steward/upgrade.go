package steward

import (
	"context"
	"fmt"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/birth"
	"flotilla/internal/level"
	"flotilla/internal/pause"
	"flotilla/raft/wire"
)

// A cluster's upgrade level rises in three ways, all in this file: the operator finalizes an upgrade, the founders of a new cluster
// agree on the top level, or a feature of level 3 is used for the first time. levelcheck.go holds back what needs a higher level.

// founderSilences is for how many times Config.Silence a founder that has restarted waits to meet the others again.
const founderSilences = 3

// UpgradeStatus says how far an upgrade of the cluster has got.
type UpgradeStatus struct {
	// Level is the cluster's upgrade level, and Top the highest one that the answering node knows.
	Level, Top catalog.Level
	// Nodes are those that must know a level before the cluster can reach it, by id.
	Nodes []NodeVersion
}

// NodeVersion says which program a node runs, or ran last.
type NodeVersion struct {
	ID      wire.NodeID
	Version string
	// Level is the highest upgrade level that the program knows.
	Level catalog.Level
	// Up says that the answering node is connected to it.
	Up bool
}

// Obstacle returns why FinalizeUpgrade would be refused now, or "".
//
// A node that is down holds the upgrade back whatever it ran last, because it may be on its way back to the older version.
func (u UpgradeStatus) Obstacle() string {
	var old, down []wire.NodeID
	for _, n := range u.Nodes {
		if n.Level < u.Top {
			old = append(old, n.ID)
		} else if !n.Up {
			down = append(down, n.ID)
		}
	}
	switch {
	case u.Level >= u.Top:
	case len(old) > 0:
		return fmt.Sprintf("level %d needs flotilla %s or later on every node: upgrade or remove nodes %v", u.Top, u.Top.Release(), old)
	case len(down) > 0:
		return fmt.Sprintf("level %d needs every node to be running: start or remove nodes %v", u.Top, down)
	}
	return ""
}

// UpgradeStatus returns what this node knows. It asks no other, so it also works while group 0 has no quorum.
func (a *Admin) UpgradeStatus() UpgradeStatus { return a.s.upgradeStatus(a.s.cfg.Meta.View()) }

func (s *Steward) upgradeStatus(v *catalog.View) UpgradeStatus {
	u, alive := UpgradeStatus{Level: v.Level(), Top: level.Top}, s.alive()
	for _, id := range v.Doubtful(func(catalog.Node) bool { return false }) {
		n, _ := v.Topology.Find(id)
		row := NodeVersion{ID: id, Version: n.Version, Level: n.Level(), Up: alive(id)}
		if says := s.saysLevel(n); row.Up && says < row.Level { // it has gone back, and has yet to register that
			row.Version, row.Level = "", says
		}
		u.Nodes = append(u.Nodes, row)
	}
	return u
}

// FinalizeUpgrade raises the cluster to the highest upgrade level that this version knows, which turns its new features on. That
// cannot be undone: older versions can neither take part nor open the data afterwards. It is safe to repeat. Unless every node is
// running and knows that level, the error names the others and has CodeConflict.
func (a *Admin) FinalizeUpgrade(ctx context.Context) error {
	return a.s.raise(ctx, level.Top, "the operator has finalized the upgrade", func(v *catalog.View) (catalog.Change, error) {
		if why := a.s.upgradeStatus(v).Obstacle(); why != "" {
			return nil, cannotBeMet("%s", why)
		}
		return catalog.RaiseLevel{To: level.Top}, nil
	})
}

// BeginAtTop takes a new cluster to the top level, if all its founders know that level. Each founder calls it before it registers,
// so no request is served at a lower level. In any other cluster it does nothing. It fails only if ctx ends.
//
// The level cannot be part of the catalog that founders are born with, because they may run different versions.
func (s *Steward) BeginAtTop(ctx context.Context) error {
	began := time.Now()
	for v := s.cfg.Meta.View(); birth.IsNew(v) && v.Level() < level.Top; v = s.cfg.Meta.View() {
		attempt, cancel := context.WithTimeout(ctx, s.cfg.Silence)
		err := s.cfg.Meta.CatchUp(attempt) // a newborn node hears from a leader only after it has met all founders
		unfit := v.Doubtful(func(n catalog.Node) bool { return s.saysLevel(n) >= level.Top })
		if err == nil && len(unfit) == 0 && s.cfg.Meta.View().Level() < level.Top {
			_, err = s.propose(attempt, catalog.RaiseLevel{To: level.Top, Founders: v.Doubtful(func(catalog.Node) bool { return false })})
		}
		cancel()
		if err == nil && (len(unfit) == 0 || s.vetRaise(level.Top) != nil || time.Since(began) > founderSilences*s.cfg.Silence) {
			break
		}
		if err := pause.For(ctx, joinPoll); err != nil {
			return err
		}
	}
	return nil
}

// RequireUpgraded is Admin.RequireLevel for level 3, at which catalog.View.Upgraded is set.
func (s *Steward) RequireUpgraded(ctx context.Context) error {
	return s.Admin().RequireLevel(ctx, level.Tenants, "a feature of version 0.3")
}

// RequireLevel returns nil once this node knows the cluster to be at an upgrade level. what names the feature that needs it.
//
// Up to level 3 it raises the cluster if need be. That cannot be undone, so call it only after every other check of a request. If
// nodes are too old, or the level is one that only FinalizeUpgrade reaches, the error has CodeConflict and names the next step.
func (a *Admin) RequireLevel(ctx context.Context, needed catalog.Level, what string) error {
	return a.s.raise(ctx, needed, "first use of "+what, func(v *catalog.View) (catalog.Change, error) {
		if err := v.Require(needed, what); err != nil {
			return nil, err
		}
		return a.s.decideLevel3(v)
	})
}

// decideLevel3 returns the command that takes the cluster to level 3. A node that is down counts with the version that it last ran.
func (s *Steward) decideLevel3(v *catalog.View) (catalog.Change, error) {
	var c catalog.Upgrade
	alive := s.alive()
	old := v.Doubtful(func(n catalog.Node) bool {
		// What a running node says is newer than what it has registered. A founder may not have registered at all yet.
		if !alive(n.ID) && n.Generation != 0 {
			return n.Upgraded
		}
		if s.saysLevel(n) < level.Tenants {
			return false
		}
		c.Seen = append(c.Seen, n.ID)
		return true
	})
	return c, heldBackBy(level.Tenants, old)
}

// raise proposes what decide returns, unless the cluster is at level to already.
func (s *Steward) raise(ctx context.Context, to catalog.Level, cause string, decide func(*catalog.View) (catalog.Change, error)) error {
	if s.cfg.Meta.View().Level() >= to {
		return nil
	}
	return s.Admin().carryResult(ctx, func(v *catalog.View) (catalog.Change, error) {
		if v.Level() >= to {
			return nil, nil
		}
		return decide(v)
	}, func(r catalog.Result) {
		if r.Outcome == catalog.Done && s.cfg.Raised != nil {
			s.cfg.Raised(to, cause)
		}
	})
}

// vetRaise checks that no connected node is too old for level to. The leader of group 0 does that, because the proposer may be cut
// off from such a node.
func (s *Steward) vetRaise(to catalog.Level) error {
	alive := s.alive()
	return heldBackBy(to, s.cfg.Meta.View().Doubtful(func(n catalog.Node) bool { return !alive(n.ID) || s.saysLevel(n) >= to }))
}

// saysLevel returns the highest level that n knew when it last connected. One that has not connected counts as the oldest.
func (s *Steward) saysLevel(n catalog.Node) catalog.Level {
	said := catalog.Node{Upgraded: s.cfg.Upgraded != nil && s.cfg.Upgraded(n)}
	if s.cfg.TopLevel != nil {
		said.TopLevel = s.cfg.TopLevel(n)
	}
	return said.Level()
}

func heldBackBy(to catalog.Level, old []wire.NodeID) error {
	if len(old) == 0 {
		return nil
	}
	return cannotBeMet("this needs every node to run a version after %s: upgrade, start or remove nodes %v", (to - 1).Release(), old)
}
