// Package failover switches all keyspaces that a cluster keeps as the standby of one site. It runs
// at the client, and uses the commands for a single keyspace. It keeps no state at the cluster, so
// a second run goes on with the keyspaces that have not switched.
//
//	site, err := failover.Find(ctx, cluster, failover.Choice{SourceLost: true})
//	...
//	err = site.Switch(ctx, failover.Options{Request: ops.SwitchRequest{SourceLost: true}})
//
// # Files
//
//	site.go      which keyspaces belong to the site, and calling each of them
//	failover.go  checking all, deciding, switching, and ending the links
package failover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
)

const (
	// maxSwitches bounds the planned switches under way. Each has a connection of its own, and is
	// aborted if its pause grows long. The limit does not make the keyspaces wait for their quiet
	// periods in turn, because each leader watches its source's writers before it is asked
	// to switch.
	maxSwitches = 16
	// maxPromotions bounds the promotions under way. A promotion mostly waits for its source, so
	// they run side by side.
	maxPromotions = 1024
	// maxFinishes bounds the links that are ended at once. Each takes one of a node's 512
	// connections, and waits if the source is gone.
	maxFinishes = 128
	// rehearsalTimeout is how long the check of one keyspace may hold up the promotion of the
	// others. It is twice the time for which a lost source is asked.
	rehearsalTimeout = 12 * time.Second
	// switchRounds is how often a planned switch is tried. Once the first keyspace has switched,
	// the site is split until the last has.
	switchRounds = 3
)

// The reasons for which Switch switches no keyspace.
var (
	ErrNotLost  = errors.New("the site does not seem to be lost")
	ErrNotReady = errors.New("no keyspace was switched")
)

// Options are the choices of Site.Switch.
type Options struct {
	// Request has the options of each switch, without a keyspace. If QuietMS is set, a client that
	// writes to the source prevents the switch.
	Request ops.SwitchRequest
	// DryRun runs the checks and no more.
	DryRun bool
	// Partial switches the keyspaces that pass their checks, whatever becomes of the others.
	Partial bool
	// Confirm, if set, is called between the checks and the first switch. Its error ends the
	// failover.
	Confirm func(ready []*Tenant) error
}

// Switch runs the dry run of each pending keyspace, and then switches those that are ready. It
// leaves each keyspace's result in the site's Tenants, and returns no error for a keyspace that has
// failed. The error is ErrNotLost, ErrNotReady, the error of Confirm, or the end of ctx during
// the checks.
func (s *Site) Switch(ctx context.Context, o Options) error {
	pending, q := s.Filter((*Tenant).Pending), o.Request
	// Unless the operator asks for a quiet period, clients may stay at the source until the switch.
	q.Failover = q.QuietMS == 0
	switch {
	case !q.SourceLost:
		s.call(ctx, step{done: "checked", op: ops.PlanSwitch, limit: maxSwitches}, q, pending)
	case o.DryRun:
		s.call(ctx, step{"checked", ops.PlanPromotion, maxPromotions, protocol.MaxTimeout}, q, pending)
	default:
		s.call(ctx, step{"checked", ops.PlanPromotion, maxPromotions, rehearsalTimeout}, q, pending)
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}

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
		s.call(ctx, step{"promoted", ops.Promote, maxPromotions, protocol.MaxTimeout}, q, ready)
		return nil
	}

	q.Rehearsed = true
	for range switchRounds {
		s.call(ctx, step{done: "switched", op: ops.Switch, limit: maxSwitches}, q, ready)
		ready = slices.DeleteFunc(ready, func(t *Tenant) bool { return t.Switched })
		if ctx.Err() != nil {
			break
		}
	}
	if s.declared && ctx.Err() == nil {
		s.addLatecomers(ctx)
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
	// answered counts the keyspaces whose dry run has given a result. served counts those whose
	// check "source" has failed, which in a promotion means that the source seems to be alive.
	answered, served := 0, 0
	for _, t := range checked {
		if t.Err == nil && !t.absent {
			answered++
		}
		if slices.ContainsFunc(t.Checks, sourceNotLost) {
			served++
		}
		// A promotion makes its own checks, so a keyspace that was too slow for the dry run gets
		// another chance.
		if !t.Failed() || lost && t.Err != nil {
			ready = append(ready, t)
		}
	}

	switch {
	case o.Partial:
		// With Partial, no keyspace holds back the others.
	case lost && 2*served > answered:
		return nil, fmt.Errorf("%w: the check of the source has failed for %d of %d", ErrNotLost, served, len(checked))
	case !lost && len(ready) < len(checked):
		return nil, fmt.Errorf("%w, because the checks have failed for %d of %d",
			ErrNotReady, len(checked)-len(ready), len(checked))
	}
	return ready, nil
}

// step is a phase of a failover. It calls op once for each keyspace.
type step struct {
	// done is the word for Site.Progress, such as "checked".
	done string
	op   ops.Command[ops.SwitchRequest, ops.Switchover]
	// limit is the number of calls that run at once.
	limit int
	// timeout bounds each call, unless it is 0.
	timeout time.Duration
}

// call runs one step for some keyspaces, and stores each result in its Tenant.
func (s *Site) call(ctx context.Context, phase step, q ops.SwitchRequest, tenants []*Tenant) {
	s.each(ctx, phase.done, tenants, phase.limit, func(ctx context.Context, t *Tenant) (err error) {
		if phase.timeout > 0 {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeoutCause(ctx, phase.timeout, protocol.NoAnswer(phase.timeout))
			defer cancel()
		}
		own := q
		own.Keyspace = t.Name
		t.Switchover, err = phase.op.Call(ctx, s.cluster, own)
		return err
	})
}

// Finish ends the links of the keyspaces that have switched, and leaves the notes or the error of
// each in its Tenant.
func (s *Site) Finish(ctx context.Context, q ops.FinishRequest) {
	switched := s.Filter(func(t *Tenant) bool { return t.Switched })
	s.each(ctx, "finished", switched, maxFinishes, func(ctx context.Context, t *Tenant) error {
		r, err := ops.Finish.Call(ctx, s.cluster, ops.FinishRequest{Keyspace: t.Name, Force: q.Force})
		t.Notes = r.Notes
		return err
	})
}
