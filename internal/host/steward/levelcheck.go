package steward

import (
	"context"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/settings"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// errNeedsUpgrade refuses a node that joins the cluster, or returns with a new disk, if its version
// is too old to read the cluster's logs.
var errNeedsUpgrade = &wire.Error{
	Code:   wire.CodeConflict,
	Detail: "the cluster is at an upgrade level that this version does not know: upgrade this node's program, then join",
}

// errOlderThanMinLevel refuses such a node at any level of the cluster, since its peers would.
var errOlderThanMinLevel = &wire.Error{
	Code:   wire.CodeConflict,
	Detail: "the cluster takes no node older than flotilla " + level.MinServing.Release() + ": upgrade this node's program, then join",
}

// RequireLevel returns nil once this node knows that the cluster's level is at least needed. what
// names the feature that needs it. The error has CodeConflict, and names the next step. Every
// command that the steward proposes passes through here.
func (a *Admin) RequireLevel(ctx context.Context, needed catalog.Level, what string) error {
	if a.s.cfg.Meta.View().Require(needed, what) == nil {
		return nil
	}
	// The operator may just have finalized the upgrade through another node.
	_, err := a.decideCurrent(ctx, func(v *catalog.View) (catalog.Change, error) {
		return nil, v.Require(needed, what)
	})
	return err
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
