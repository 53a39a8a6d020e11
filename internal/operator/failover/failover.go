// Package failover switches all keyspaces that a cluster keeps as the standby of one site. It runs
// in the client, and sends the cluster one command for each keyspace. It keeps no state of its own,
// so an interrupted failover can be run again, and goes on with the keyspaces that have not
// switched.
//
// Each standby keyspace, a Tenant here, follows a source at the other site. A planned switch stops
// the writes at the source, catches up, and then lets the keyspace take writes. Clients can write
// to neither side during that pause. A promotion is a switch without the source, for a site that is
// lost (SourceLost). Both have a dry run, which only makes the checks. A site is "split" while some
// of its keyspaces have switched and others have not.
//
//	site, err := failover.Find(ctx, cluster, failover.Choice{SourceLost: true})
//	...
//	err = site.Switch(ctx, failover.Options{Request: ops.SwitchRequest{SourceLost: true}})
//
// # Files
//
//	site.go      which keyspaces belong to the site, and calling each of them
//	failover.go  checking all, deciding, switching, and ending the links
//	preflight.go   asking a source that is said to be lost from the command's own machine
package failover

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

const (
	// maxSwitches bounds the number of concurrent planned switches. Each has a connection of its
	// own, and is aborted if its pause grows long.
	//
	// A switch may require a quiet period, in which no client has written to the source. A keyspace
	// that waits for its turn does not begin that period anew, because its leader watches for such
	// writes even before it is asked to switch.
	maxSwitches = 16
	// maxPromotions bounds the promotions under way. It is high because a promotion spends most of
	// its time waiting for an answer from the lost source.
	maxPromotions = 1024
	// maxFinishes bounds the number of concurrent calls in Site.Finish. Each takes one of a node's
	// 512 connections, and waits if the source is gone.
	maxFinishes = 128
	// dryRunTimeout is how long the dry run of one keyspace may hold up the promotion of the
	// others. It is twice the time for which a dry run waits for a lost source.
	dryRunTimeout = 12 * time.Second
	// switchRounds is how often a planned switch is tried. A failed switch is tried again because
	// the site stays split until the last keyspace has switched.
	switchRounds = 3
)

// The reasons for which Switch switches no keyspace.
var (
	ErrNotLost  = errors.New("the site does not seem to be lost")
	ErrNotReady = errors.New("no keyspace was switched")
)

// Options are the choices of Site.Switch.
type Options struct {
	// Request has the options for the switch of each keyspace; its Keyspace is left empty. If
	// QuietMS is set, a keyspace switches only if no client has written to its source for that many
	// milliseconds.
	Request ops.SwitchRequest
	// DryRun runs the checks and no more.
	DryRun bool
	// Partial switches the keyspaces that pass their checks, even if others fail.
	Partial bool
	// Confirm, if set, is called between the checks and the first switch. Its error ends the
	// failover.
	Confirm func(ready []*Tenant) error
	// Preflight, if set, asks a source that is said to be lost, before the checks and again before
	// the first promotion.
	Preflight *Preflight
}

// Switch runs the dry run of each pending keyspace, and then switches those that are ready. It
// leaves each keyspace's result in the site's Tenants, and returns no error for a keyspace that has
// failed. The error is ErrNotLost, ErrNotReady, the error of Confirm, or the end of ctx during
// the checks. A switch that may have left its source fenced is noted as a change (ops.Changes).
func (s *Site) Switch(ctx context.Context, o Options) error {
	pending, q := s.Filter((*Tenant).Pending), o.Request
	// q.Failover lets a switch go ahead although clients still write to the source. Set it unless
	// the operator asks for a quiet period.
	q.Failover = q.QuietMS == 0
	var seen sightings
	if q.SourceLost {
		seen = o.Preflight.askFor(ctx, pending)
	}
	switch {
	case !q.SourceLost:
		s.runPhase(ctx, phase{progressWord: "checked", op: ops.PlanSwitch, parallel: maxSwitches}, q, pending)
	case o.DryRun:
		s.runPhase(ctx, phase{"checked", ops.PlanPromotion, maxPromotions, protocol.MaxTimeout}, q, pending)
	default:
		// Real promotions follow, so a slow dry run gets less time than in the case above.
		s.runPhase(ctx, phase{"checked", ops.PlanPromotion, maxPromotions, dryRunTimeout}, q, pending)
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}

	seen.amendTenants(pending, q)
	ready, err := o.decide(pending)
	if err != nil || o.DryRun || len(ready) == 0 {
		return err
	}
	if o.Confirm != nil {
		if err := o.Confirm(ready); err != nil {
			return err
		}
	}
	if q.SourceLost {
		return s.promote(ctx, o, q, pending)
	}

	// The dry runs have just compared each keyspace with its source, so the switches need not.
	q.Rehearsed = true
	for range switchRounds {
		s.runPhase(ctx, phase{progressWord: "switched", op: ops.Switch, parallel: maxSwitches}, q, ready)
		// Note this after each round, because the next one overwrites the errors.
		if slices.ContainsFunc(ready, mayHaveLeftFence) {
			ops.NoteChange(ctx)
		}
		ready = slices.DeleteFunc(ready, func(t *Tenant) bool { return t.Switched })
		if ctx.Err() != nil {
			break
		}
	}
	// If this cluster is declared to be the standby of the whole source, report the keyspaces that
	// were created at the source since Find. They would otherwise stay behind unnoticed.
	if s.declared && ctx.Err() == nil {
		s.addLatecomers(ctx)
	}
	return nil
}

// mayHaveLeftFence reports whether the planned switch of t may have been aborted, which can leave
// the source fenced. Nodes report an abort as a conflict, and only its words tell it from other
// conflicts, so all count. A failed check is no error, and ops notes an unknown outcome by itself.
func mayHaveLeftFence(t *Tenant) bool { return wire.CodeOf(t.Err) == wire.CodeConflict }

// promote promotes those of the checked keyspaces that are ready. It first asks the source once
// more, because the checks and the operator's answer may have taken long enough for it to return.
func (s *Site) promote(ctx context.Context, o Options, q ops.SwitchRequest, checked []*Tenant) error {
	seen := o.Preflight.askFor(ctx, checked)
	seen.amendTenants(checked, q)
	ready, err := o.decide(checked)
	if err != nil {
		return err
	}

	for _, t := range ready {
		t.unchecked = t.Err != nil
	}
	s.runPhase(ctx, phase{"promoted", ops.Promote, maxPromotions, protocol.MaxTimeout}, q, ready)
	// The results have replaced those of the dry runs, and with them the note on what answers.
	if q.IgnoreWriters {
		seen.amendTenants(ready, q)
	}
	return nil
}

// decide returns the keyspaces to switch after their dry runs, or the reason to switch none.
//
// A planned failover can wait until all keyspaces are ready, which keeps the site together. After
// the loss of a site, every keyspace that can be promoted is promoted. But if the source still
// serves most keyspaces, the site is not lost, and promoting the few that it does not serve would
// split it.
func (o Options) decide(checked []*Tenant) (ready []*Tenant, _ error) {
	lost := o.Request.SourceLost
	sourceNotLost := func(c ops.Check) bool { return c.Name == "source" && c.Verdict == "failed" }
	// answered counts the keyspaces whose dry run has given a result. That excludes those of which
	// the cluster has no copy (absent). sourceAlive counts those whose check "source" has failed,
	// which in a promotion means that the source seems to be alive.
	answered, sourceAlive := 0, 0
	for _, t := range checked {
		if t.Err == nil && !t.absent {
			answered++
		}
		if slices.ContainsFunc(t.Checks, sourceNotLost) {
			sourceAlive++
		}
		// A keyspace is ready if its dry run has passed. For a promotion, it is also ready if the
		// dry run has ended with an error, such as a timeout, because the promotion makes its
		// own checks.
		if !t.Failed() || (lost && t.Err != nil) {
			ready = append(ready, t)
		}
	}

	switch {
	case o.Partial:
		// With Partial, no keyspace holds back the others.
	case lost && 2*sourceAlive > answered:
		return nil, fmt.Errorf("%w: the check of the source has failed for %d of %d",
			ErrNotLost, sourceAlive, len(checked))
	case !lost && len(ready) < len(checked):
		return nil, fmt.Errorf("%w, because the checks have failed for %d of %d",
			ErrNotReady, len(checked)-len(ready), len(checked))
	}
	return ready, nil
}

// phase is one stage of a failover, such as the dry runs. It calls op once for each keyspace.
type phase struct {
	// progressWord names the phase for Site.Progress, such as "checked".
	progressWord string
	op           ops.Command[ops.SwitchRequest, ops.Switchover]
	// parallel is the number of calls that run at once.
	parallel int
	// timeout bounds each call, unless it is 0.
	timeout time.Duration
}

// runPhase runs the phase p for some keyspaces, and stores each result in its Tenant.
func (s *Site) runPhase(ctx context.Context, p phase, q ops.SwitchRequest, tenants []*Tenant) {
	s.callEach(ctx, p.progressWord, tenants, p.parallel, func(ctx context.Context, t *Tenant) (err error) {
		if p.timeout > 0 {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeoutCause(ctx, p.timeout, protocol.NoAnswer(p.timeout))
			defer cancel()
		}
		own := q
		own.Keyspace, own.For = t.Name, t.checkedGroup
		if t.unchecked {
			own.For, err = s.groupForOrder(ctx, t)
			if err != nil {
				return err
			}
		}
		t.Switchover, err = p.op.Call(ctx, s.cluster, own)
		t.checkedGroup = cmp.Or(t.checkedGroup, t.Group)
		return err
	})
}

// Finish is the step after a failover. It removes the link to the source from each keyspace that
// has switched, and leaves the notes or the error of each in its Tenant. It refuses a keyspace that
// a later copy has replaced since Find, because that copy's source may still have to be fenced.
func (s *Site) Finish(ctx context.Context, q ops.FinishRequest) {
	switched := s.Filter(func(t *Tenant) bool { return t.Switched })
	s.callEach(ctx, "finished", switched, maxFinishes, func(ctx context.Context, t *Tenant) error {
		group, err := s.groupForOrder(ctx, t)
		if err != nil {
			return err
		}
		r, err := ops.Finish.Call(ctx, s.cluster, ops.FinishRequest{Keyspace: t.Name, Force: q.Force, For: group})
		t.Notes = r.Notes
		return err
	})
}

// groupForOrder returns the group that an order for t names: the one that was checked, or else the
// one that Find saw. It returns 0 if the cluster might refuse an order that names a group.
func (s *Site) groupForOrder(ctx context.Context, t *Tenant) (wire.GroupID, error) {
	l, err := ops.ShowLink.Call(ctx, s.cluster, ops.KeyspaceRequest{Keyspace: t.Name})
	if err != nil || l.Group == 0 {
		return 0, err
	}
	return cmp.Or(t.checkedGroup, t.foundGroup), nil
}
