package steward

import (
	"context"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/tenant/settings"
	"flotilla/raft/wire"
)

// errNeedsUpgrade refuses a node that joins the cluster, or returns with a new disk, if its version
// is too old to read the cluster's logs.
var errNeedsUpgrade = &wire.Error{
	Code:   wire.CodeConflict,
	Detail: "the cluster is at an upgrade level that this version does not know: upgrade this node's program, then join",
}

// errOlderThanFloor refuses such a node at any level of the cluster, since its peers would.
var errOlderThanFloor = &wire.Error{
	Code:   wire.CodeConflict,
	Detail: "the cluster takes no node older than flotilla " + level.Floor.Release() + ": upgrade this node's program, then join",
}

// reachLevelFor makes sure that the cluster has the upgrade level that the command c needs. Every
// command that the steward proposes passes through here.
//
// Levels up to 3 (level.LastAutomatic) are reached automatically, so reachLevelFor raises the
// cluster to level 3 if c needs that. A higher level is reached only when the operator finalizes an
// upgrade, and until then reachLevelFor fails for a command that needs one. See upgrade.go.
//
// Raising the level cannot be undone, so a command that would fail or change nothing must not raise
// it. For such a command, reachLevelFor returns the result that group 0 would give, and the caller
// must not propose it. A zero result with a nil error means that the caller may propose c.
func (s *Steward) reachLevelFor(ctx context.Context, c catalog.Change) (catalog.Result, error) {
	if deletion, ok := c.(catalog.DeleteGroup); ok {
		s.raiseLevelForDelete(ctx, deletion.ID)
	}
	needed, what := catalog.LevelOf(c)
	if needed <= s.cfg.Meta.View().Level() {
		return catalog.Result{}, nil
	}
	if needed <= level.LastAutomatic {
		r, err := s.tryAtLevel3(ctx, c)
		if err != nil || r.Outcome != catalog.Done {
			return r, err
		}
	}
	return catalog.Result{}, s.Admin().RequireLevel(ctx, needed, what)
}

// tryAtLevel3 returns the result that c would have if the cluster were at level 3. It brings the
// local catalog up to date, and tries c on a copy of it.
func (s *Steward) tryAtLevel3(ctx context.Context, c catalog.Change) (catalog.Result, error) {
	if err := s.cfg.Meta.CatchUp(ctx); err != nil {
		return catalog.Result{}, err
	}
	raised := *s.cfg.Meta.View()
	raised.Upgraded = true
	return tryOn(&raised, c)
}

// raiseLevelForDelete tries to take the cluster to level 3 before a keyspace is deleted. The
// catalog remembers the names of deleted keyspaces only from that level on. The deletion goes ahead
// even if the level cannot be raised within the peer timeout (cfg.Silence).
//
// It does nothing for a group without a name, which is no keyspace. It also does nothing in a
// cluster that version 0.2 has bootstrapped, because its operator may still want to downgrade.
func (s *Steward) raiseLevelForDelete(ctx context.Context, id wire.GroupID) {
	if v := s.cfg.Meta.View(); v.AfterVersion02() && v.NameOf(id) != "" {
		ctx, cancel := context.WithTimeout(ctx, s.cfg.Silence)
		defer cancel()
		_ = s.Admin().RequireLevel(ctx, level.Tenants, "the list of deleted keyspaces")
	}
}

// tryOn returns the result that c would have on v, and changes nothing.
func tryOn(v *catalog.View, c catalog.Change) (catalog.Result, error) {
	command, err := catalog.Encode(c)
	if err != nil {
		return catalog.Result{}, &wire.Error{Code: wire.CodeBadRequest, Cause: err}
	}
	// After computes the effect of applying the command as the next entry of group 0's log.
	_, results, err := v.After(v.Applied+1, []catalog.Command{{Index: v.Applied + 1, Term: v.EpochTerm, Data: command}})
	if err != nil {
		return catalog.Result{}, &wire.Error{Code: wire.CodeInternal, Cause: err}
	}
	return catalog.ParseResult(results[0])
}

// validateLevel keeps a command above the cluster's level out of group 0's log, whoever has
// proposed it. The error has CodeNotApplied, so that the command is retried: the level may have
// been raised already, by an entry that a new leader has yet to apply.
func (s *Steward) validateLevel(c catalog.Change) error {
	if needed, what := catalog.LevelOf(c); needed > s.cfg.Meta.View().Level() {
		return &wire.Error{Code: wire.CodeNotApplied, Detail: s.cfg.Meta.View().Level().TooLowFor(needed, what)}
	}
	return nil
}

// requireSetting returns an error if s needs a higher upgrade level than the cluster has.
func requireSetting(v *catalog.View, s *settings.Setting) error {
	return v.Require(s.Level(), "the setting "+s.Name)
}
