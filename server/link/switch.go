package link

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"flotilla"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// A switch ends the following: the keyspace takes the writes from then on.
//
// A planned switch first fences the source, which makes it refuse writes, and so loses nothing. One
// try at that is an attempt. A promotion (SourceLost) is a switch without the source, and loses the
// writes that the keyspace has not received.

// DefaultQuiet is the time for which the source must have had no writes from its clients before a
// switch is allowed.
const DefaultQuiet = time.Minute

// outcomeTimeout is how long a node that has lost the leader's answer to a switch waits for the
// attempt to end. It allows for an election.
const outcomeTimeout = 15 * time.Second

// SwitchOptions are the options of Manager.Switch.
type SwitchOptions struct {
	// DryRun only runs the checks, and does not switch.
	DryRun bool
	// SourceLost promotes the keyspace without its source. Writes that it has not received
	// are lost.
	SourceLost bool
	// Quiet is the time for which the source must have had no writes from its clients. 0 means
	// DefaultQuiet. A negative value skips that check. With SourceLost, a negative value also
	// allows the switch when the source may still be running where this cluster cannot see it.
	Quiet time.Duration
	// Bump is the minimum amount by which a promotion raises the keyspace's revision. It needs
	// SourceLost.
	Bump int64
	// Failover says that the clients move to the keyspace only after the switch. Clients that still
	// write at the source then do not prevent the switch, provided that the source also refuses to
	// renew leases once it is fenced.
	Failover bool `record:",optional"`
	// Rehearsed skips the comparison of keyspace and source if a recent comparison, such as that of
	// a dry run, has found them equal. Many keyspaces can then switch in quick succession.
	Rehearsed bool `record:",optional"`
}

// SwitchResult says what a switch has checked and done.
type SwitchResult struct {
	Checks []Check
	// Switched reports that the keyspace takes writes, because of this call or an earlier one.
	Switched bool
	// Final is the last revision that the keyspace has taken from the source. Revision is the
	// keyspace's present revision.
	Final, Revision int64
	// Fence identifies the alarm that stops the source's writes. etcd raises an alarm under a
	// member id, and the switch uses the id of its attempt for that.
	Fence uint64
	// Pause is how long neither side took writes. It is 0 if this call has not measured it.
	Pause time.Duration
	// Leases is the number of leases that the checks have found.
	Leases int
	// Notes are sentences for the operator.
	Notes []string
}

// Refusal returns an error that names the failed checks, or nil if there are none.
func (s SwitchResult) Refusal() error {
	var failed []string
	for _, c := range s.Checks {
		if c.Verdict == Failed {
			failed = append(failed, c.Name+": "+c.Detail)
		}
	}
	if failed == nil {
		return nil
	}
	return conflictf("the switch is refused: %s", strings.Join(failed, "; "))
}

// setSwitched records that the keyspace has switched. l is its link, and revision its present
// revision.
func (s *SwitchResult) setSwitched(l linkwire.Link, revision int64) {
	s.Switched = true
	s.Final = l.Final
	s.Revision = revision
	s.Fence = l.Attempt
}

// switchRequest is SwitchOptions as they are sent to the leader. The encoding (package record)
// cannot hold a negative Quiet, so here a Quiet of 0 means that the source's writers are not
// checked.
type switchRequest SwitchOptions

var switchService = newLeaderService[switchRequest, SwitchResult]("link.switch")

// Switch makes a keyspace take over from its source. It may be called at any node, and repeated.
//
// The call goes to the runner, which drives the link at the keyspace's leader. The runner first
// runs the checks. If none fails, it makes one attempt:
//  1. It commits the state Switching.
//  2. It fences the source: it raises etcd's alarm CORRUPT there, so that the source
//     refuses writes.
//  3. It replays the source's remaining revisions.
//  4. It commits the state Switched, from which on the keyspace takes writes.
//
// A failed check is not an error: see SwitchResult.Refusal. An error says which side takes writes,
// if that is known.
func (m *Manager) Switch(ctx context.Context, id flotilla.GroupID, o SwitchOptions) (SwitchResult, error) {
	if o.Bump < 0 || o.Bump > maxBump || (o.Bump > 0 && !o.SourceLost) {
		return SwitchResult{}, &wire.Error{
			Code:  wire.CodeBadRequest,
			Group: id,
			Detail: fmt.Sprintf(
				"a revision bump needs --source-lost, and must be from 0 to %d", int64(maxBump)),
		}
	}

	// Convert Quiet to its meaning in a switchRequest: 0 becomes the default, and a negative value
	// becomes 0.
	o.Quiet = max(cmp.Or(o.Quiet, DefaultQuiet), 0)
	result, err := switchService.call(ctx, m, id, switchRequest(o))
	if o.DryRun || flotilla.CodeOf(err) != wire.CodeUnknownOutcome {
		return result, err
	}

	// The outcome is unknown, because the leader has failed or was deposed. If the next leader
	// finds the attempt unfinished, it ends it. Wait for that, and read the outcome from the
	// link's state.
	l, revision, waitErr := m.awaitOutcome(ctx, id)
	switch {
	case waitErr != nil:
		return result, &wire.Error{
			Code:  wire.CodeUnknownOutcome,
			Group: id,
			Cause: err,
			Detail: "the source may be fenced; " +
				"do not disarm it, because the keyspace may have switched: `flotilla keyspace show` tells once the keyspace has a quorum",
		}
	case l.State != linkwire.Switched:
		return result, conflictf("the switch was interrupted, and the source remains the writer; run it again: %v", err)
	}
	result.setSwitched(l, revision)
	result.Notes = []string{"the leader's answer was lost, but the switch is committed"}
	return result, nil
}

// awaitOutcome waits until the link of keyspace id is not in the state Switching, and returns the
// link and the keyspace's revision.
func (m *Manager) awaitOutcome(ctx context.Context, id flotilla.GroupID) (linkwire.Link, int64, error) {
	ctx, cancel := context.WithTimeout(ctx, outcomeTimeout)
	defer cancel()
	for {
		l, revision, err := m.node.ReadLink(ctx, id)
		if err == nil && l.State != linkwire.Switching {
			return l, revision, nil
		}
		if ended := syncutil.Sleep(ctx, abortRetry); ended != nil {
			return l, 0, cmp.Or(err, ended)
		}
	}
}

// serveSwitch handles a request for a switch at the keyspace's leader. It runs the checks, and then
// makes one attempt.
func (r *runner) serveSwitch(ctx context.Context, o switchRequest) (result SwitchResult, err error) {
	l, revision, err := r.m.node.ReadLink(ctx, r.id)
	switch {
	case r.ctx.Err() != nil:
		// The runner has stopped, as when this node has lost the leadership.
		return result, errInterrupted
	case err != nil:
		return result, err
	case l.State == linkwire.Switched:
		return r.repeatSwitch(ctx, l, revision, o), nil
	case o.SourceLost:
		return r.promote(ctx, o)
	}

	checks := preflight{
		runner:    r,
		quiet:     o.Quiet,
		dryRun:    o.DryRun,
		failover:  o.Failover,
		rehearsed: o.Rehearsed,
	}
	result = SwitchResult{Checks: checks.run(ctx)}
	result.Revision = r.revision()
	result.Leases = checks.leases
	if r.isDeposed() {
		return result, errInterrupted
	}
	if result.Refusal() != nil {
		return result, ctx.Err()
	}

	result.Notes = []string{
		"a fenced source has the alarm CORRUPT and fails its health checks: keep probes from restarting it, and jobs from running `etcdctl alarm disarm`",
		"clients that only read or watch the source are not detected, and see no further changes there",
	}
	if o.DryRun {
		return result, nil
	}

	// The attempt gets two findings of the checks: a fingerprint of the source's users, and whether
	// the source has a member of etcd 3.4 or 3.5.
	a := attempt{runner: r, id: NewAttemptID(r.m.host.View(), r.id), users: checks.users, oldEtcd: checks.oldEtcd}
	if err := a.run(ctx); err != nil {
		return result, err
	}
	result.setSwitched(linkwire.Link{Attempt: a.id, Final: a.final}, a.final)
	result.Pause = a.pause
	return result, nil
}

// repeatSwitch answers a request to switch a keyspace that has switched before. Its only check is
// that the source is still fenced, which reconcileFence verifies.
//
// Somebody may have removed the source's alarm since the switch. The runner then raises it again,
// and reports that in the status as the problem raisingAgain. The check repeats that warning. The
// operator has then seen it, so repeatSwitch clears it, unless this is a dry run.
func (r *runner) repeatSwitch(
	ctx context.Context,
	l linkwire.Link,
	revision int64,
	o switchRequest,
) (result SwitchResult) {
	result.setSwitched(l, revision)
	result.Notes = []string{"the keyspace has switched already"}
	check := passed("the source is fenced at revision %d", l.Final)
	if err := r.reconcileFence(ctx); err != nil {
		check = warned("%v", err)
	} else if lifted := r.problemSet.all()[raisingAgain]; lifted.Kind != "" {
		check = warned("%s", lifted.Detail)
	}
	result.Checks = []Check{check.named("fence")}
	// r.raisedAgainAt is when the alarm was last raised again, and the lock r.fencing guards it.
	// Once it is zero, reportRaisedAgain withdraws the warning.
	if !o.DryRun && r.fencing.Acquire(ctx, 1) == nil {
		defer r.fencing.Release(1)
		r.raisedAgainAt = time.Time{}
		r.reportRaisedAgain()
	}
	return result
}
