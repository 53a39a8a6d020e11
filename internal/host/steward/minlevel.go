package steward

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/util/phrase"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// A node serves only in a cluster that has level.MinServing, so that running code knows one
// behaviour. A cluster that an earlier release has left below it raises itself. That takes an entry
// in the log of group 0: what a command does depends on the level, and the replicas have stopped at
// different indexes, so no node may migrate its own catalog.

// minLevelPeerTimeouts bounds one attempt of ReachMinLevel, as a multiple of Config.Silence.
const minLevelPeerTimeouts = 30

// FloorObstacle says what keeps a cluster from rising to level.MinServing, and what the operator
// can do.
type FloorObstacle = struct{ Why, Next string }

// belowMinLevel reports whether the node must not serve yet.
func (s *Steward) belowMinLevel() bool { return s.cfg.BelowMinLevel != nil && s.cfg.BelowMinLevel() }

// ReachMinLevel returns once the local catalog has level.MinServing, and proposes that level
// whenever nothing stands in the way. It leaves the machine version to the operator. The node must
// have registered. It fails only if ctx ends.
func (s *Steward) ReachMinLevel(ctx context.Context) error {
	for s.belowMinLevel() {
		if _, isBlocked := s.membersObstacle(s.cfg.Meta.View()); !isBlocked {
			err := s.proposeMinLevel(ctx)
			if err == nil {
				continue
			}
			s.minLevelFailure.Store(&err)
		}
		if err := syncutil.Sleep(ctx, joinPoll); err != nil {
			return err
		}
	}
	return nil
}

// proposeMinLevel is one attempt of ReachMinLevel. It makes the checks of FinalizeUpgrade.
func (s *Steward) proposeMinLevel(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, minLevelPeerTimeouts*s.cfg.Silence)
	defer cancel()
	// The checks need the latest revocations.
	if err := s.cfg.Meta.CatchUp(ctx); err != nil {
		return err
	}
	const cause = "this version serves no cluster below that level"
	return s.raise(ctx, goal{level: level.MinServing}, cause, func(v *catalog.View) (catalog.Change, error) {
		if obstacle, isBlocked := s.membersObstacle(v); isBlocked {
			return nil, conflictError("%s", obstacle.Why)
		}
		return catalog.RaiseLevel{To: level.MinServing}, nil
	})
}

// MinLevelObstacle returns what a node below the minimum serving level waits for. It asks no other
// node.
func (s *Steward) MinLevelObstacle() FloorObstacle {
	if obstacle, isBlocked := s.membersObstacle(s.cfg.Meta.View()); isBlocked {
		return obstacle
	}
	obstacle := FloorObstacle{Why: "group 0 has yet to commit the change", Next: keepRunning}
	if failure := s.minLevelFailure.Load(); failure != nil {
		obstacle.Why += fmt.Sprintf(" (%v)", *failure)
	}
	return obstacle
}

const keepRunning = "keep all nodes running, and see in `flotilla status` whether group 0 has a leader"

// membersObstacle reports whether some members keep the cluster below the minimum serving level. As
// for FinalizeUpgrade, a node that is down does so even if it last ran a version that is new
// enough, because an operator may be downgrading it. One that runs an older version is refused by
// the transport, and so counts as down.
func (s *Steward) membersObstacle(v *catalog.View) (_ FloorObstacle, isBlocked bool) {
	u := s.upgradeStatus(v)
	var down, unregistered []wire.NodeID
	var gone []string
	for _, n := range u.Nodes {
		if !n.Up {
			down = append(down, n.ID)
			gone = append(gone, strconv.FormatUint(uint64(n.ID), 10))
		} else if n.Level < level.MinServing {
			unregistered = append(unregistered, n.ID)
		}
	}

	switch {
	case len(down) > 0:
		return FloorObstacle{
			Why: fmt.Sprintf("that needs flotilla %s or later running on %s", level.MinServing.Release(), phrase.Nodes(down).Long),
			Next: fmt.Sprintf("start this version there; only if lost for good, run `flotilla cluster recover --gone %s`",
				strings.Join(gone, ",")),
		}, true
	case len(unregistered) > 0:
		return FloorObstacle{
			Why:  fmt.Sprintf("group 0 has yet to record the version of %s", phrase.Nodes(unregistered).Long),
			Next: keepRunning,
		}, true
	case len(u.Revoked) > 0:
		return FloorObstacle{
			Why:  fmt.Sprintf("that would shut out %s, whose certificates are revoked", phrase.Nodes(u.Revoked).Long),
			Next: "issue new ones with `flotilla cert node`, and restart those nodes",
		}, true
	}
	return FloorObstacle{}, false
}

// CheckMayAct returns an error if this node must not act for the cluster: it is below the minimum
// serving level, or knows that its catalog is out of date.
func (a *Admin) CheckMayAct(ctx context.Context) error {
	if err := a.CheckMinLevel(ctx); err != nil {
		return err
	}
	return a.s.cfg.Administrable()
}

// CheckMinLevel returns an error if the cluster is below the minimum serving level, and does not
// reach it at once.
func (a *Admin) CheckMinLevel(ctx context.Context) error {
	if !a.s.belowMinLevel() {
		return nil
	}
	return a.s.cfg.CheckMinLevel(ctx)
}
