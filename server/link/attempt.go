package link

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"time"

	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/sys/crashpoint"
	"flotilla/internal/util/syncutil"
	"flotilla/server/link/source"
)

const (
	// maxPause is how long an attempt to switch may take before it is aborted. The clients' writes
	// that the keyspace forwards to its source wait during the attempt, so maxPause is below their
	// timeout.
	maxPause = 3 * time.Second
	// abortTimeout is how long an attempt tries to commit its abort, and abortRetry the wait
	// between two tries.
	abortTimeout = 2 * time.Second
	abortRetry   = 100 * time.Millisecond
	// lastCompactionTimeout is how long an attempt may spend on compacting the keyspace as far as
	// the source is compacted.
	lastCompactionTimeout = 250 * time.Millisecond
)

// attempt is one try at a planned switch, in which a keyspace (the copy) takes over from the source
// that it follows. It runs in the link's runner, at the keyspace's leader. It fences the source,
// which means that it raises etcd's alarm CORRUPT there so that the source refuses writes. Then it
// replays the source's last revisions, and commits that the keyspace takes over. The time in which
// neither side takes writes is the pause. If a step fails, the attempt is aborted and its alarm
// is lifted.
//
// Begin, Commit, Abort and Lifted are commands in the keyspace's log, which change the link.
// a.change proposes them. An aborted attempt stays in the link's list Unlifted until Lifted records
// that its alarm is gone. Meanwhile the runner's watchFence looks for that alarm at the source.
//
// The leader may fail or be deposed at any step, and any request may take effect after its sender
// has given up. Each crashpoint.Here marks a place at which tests crash the node. These invariants
// keep the two sides from both taking writes (DESIGN.md#following-a-source, model/switch.pml):
//
//  1. The alarm is raised at most once, with the attempt's id, and after the keyspace's log has
//     that id.
//  2. Only run proposes the commit, and only after it has seen that the source refuses a write and
//     is still at the final revision.
//  3. The alarm is lifted only if the commit can never take effect: the abort is committed, or the
//     commit was never proposed.
type attempt struct {
	*runner
	// id identifies the attempt in the keyspace's log, and is the member id of its alarm.
	id uint64
	// users is the fingerprint of the source's users and roles, from the checks before the switch.
	users sourceUsers
	// oldEtcd says that the source has a member of etcd 3.4 or 3.5.
	oldEtcd bool

	// These fields record how far the attempt got, so that undo knows what may have taken effect.
	alarmSent, alarmConfirmed, commitProposed bool

	// final is the source's last revision, and pause is how long the switch took.
	final int64
	pause time.Duration
}

// run carries out the attempt, and undoes it if a step fails. It returns nil if the keyspace has
// switched.
func (a *attempt) run(ctx context.Context) error {
	// a.fencing is a lock. While it is held, the runner's other tasks know that this attempt is
	// alive, and not abandoned.
	if err := a.fencing.Acquire(ctx, 1); err != nil {
		return err
	}
	defer a.fencing.Release(1)

	deadline, err := a.prepare(ctx)
	if err != nil {
		return conflictf("the switch has not begun: %v", err)
	}

	crashpoint.Here(crashpoint.SwitchRenewed)
	began := time.Now()
	limited, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	if err := a.takeOver(limited); err != nil {
		if !time.Now().Before(deadline) {
			err = fmt.Errorf("it took longer than %v or half the shortest TTL of a lease: %w", maxPause, err)
		}
		// Use a context that is never canceled. The source must become writable again even if the
		// caller has gone, or the keyspace was deleted. If undo returns nil, the switch has
		// succeeded after all.
		if err := a.undo(context.WithoutCancel(ctx), err); err != nil {
			a.log.Warn("a switch has failed", "attempt", a.id, "error", err)
			return err
		}
	}
	a.pause = time.Since(began)
	a.log.Info("the keyspace has taken over from its source", "attempt", a.id, "revision", a.final, "pause", a.pause)
	return nil
}

// prepare renews the source's leases, and returns the deadline of the attempt, which lies well
// before the first lease expires. A lease that expires while the alarm is raised cannot be renewed,
// so it would be lost even if the attempt is aborted.
func (a *attempt) prepare(ctx context.Context) (deadline time.Time, err error) {
	ctx, cancel := context.WithTimeout(ctx, outcomeTimeout)
	defer cancel()
	l := a.link()
	if l.State != linkwire.Following {
		return deadline, fmt.Errorf("the keyspace's state has changed to %q", l.State)
	}

	// The list of aborted attempts is bounded, and this attempt may need a place in it. Give up the
	// oldest entry, whose alarm is the least likely to still arrive at the source.
	if len(l.Unlifted) >= linkwire.MaxUnlifted {
		if err := a.liftAndRecord(ctx, a.source, l.Unlifted[0]); err != nil {
			return deadline, err
		}
	}

	ids, _, err := a.source.Leases(ctx)
	if err != nil {
		return deadline, err
	}

	began := time.Now()
	ttls, err := a.renewOwn(ctx, ids...)
	if err != nil {
		return deadline, fmt.Errorf("renew the source's leases: %w", err)
	}

	// The limit counts from the start of the renewals. It allows maxPause from now, but no more
	// than half of the shortest TTL.
	limit := time.Since(began) + maxPause
	for _, ttl := range ttls {
		if ttl > 0 {
			limit = min(limit, time.Duration(ttl)*time.Second/2)
		}
	}
	return began.Add(limit), nil
}

// takeOver runs the steps of the switch in order, and stops at the first that fails. None of them
// takes longer if there is more data.
func (a *attempt) takeOver(ctx context.Context) error {
	for _, step := range []struct {
		what string
		do   func(context.Context) error
		done crashpoint.Point
	}{
		{"record the attempt", a.begin, crashpoint.SwitchBegun},
		{"fence the source", a.raiseAlarm, crashpoint.SwitchFenced},
		{"replay the last revisions", a.drain, crashpoint.SwitchDrained},
		{"reconcile the leases", a.reconcileLeases, crashpoint.SwitchReconciled},
		{"check the fence", a.recheck, crashpoint.SwitchRechecked},
		{"commit", a.commit, crashpoint.SwitchCommitted},
	} {
		err := ctx.Err()
		if err == nil {
			err = step.do(ctx)
		}
		if err != nil {
			return fmt.Errorf("%s: %w", step.what, err)
		}
		crashpoint.Here(step.done)
		if a.m.afterStep != nil {
			a.m.afterStep(step.done)
		}
	}
	return nil
}

func (a *attempt) begin(ctx context.Context) error {
	_, err := a.change(ctx, linkwire.Change{Step: linkwire.Begin, Attempt: a.id})
	return err
}

func (a *attempt) raiseAlarm(ctx context.Context) error {
	err := a.source.Fence(ctx, a.id)
	// A request that has failed may still take effect, so the alarm counts as sent in any case.
	a.alarmSent, a.alarmConfirmed = true, err == nil
	return err
}

// drain waits until the copy has the source's final revision. catchUp takes that revision from a
// linearizable read, because etcd 3.4's answer to an alarm has no revision. drain also repeats at
// the copy any compaction that the source has made since it was last polled.
func (a *attempt) drain(ctx context.Context) (err error) {
	a.final, err = a.catchUp(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, lastCompactionTimeout)
	defer cancel()
	// A missed compaction only leaves more history in the keyspace, which is no reason to abort.
	_ = a.withMember(ctx, a.mirrorCompaction)
	return nil
}

// recheck verifies, just before the commit, that the fence holds and that the source has not
// changed. It also keeps two standbys of one source from both taking over: each lists the alarms
// after it has raised its own, so at least one sees the other's.
func (a *attempt) recheck(ctx context.Context) error {
	users, err := a.readSourceUsers(ctx)
	if err != nil {
		return err
	}
	if !reflect.DeepEqual(users, a.users) {
		return errors.New("the source's users or roles have just changed")
	}

	alarms, err := a.source.Alarms(ctx)
	if err != nil {
		return err
	}
	if !hasFence(alarms, a.id) {
		return errors.New("the source's alarm was disarmed during the switch")
	}
	if err := a.checkAlarms(alarms, a.oldEtcd); err != nil {
		return err
	}
	// If the source is etcd, try a write to see that it is refused. If the source is a flotilla
	// keyspace, the list of alarms is proof enough.
	if !leaderStateOf(a.link()).Flotilla {
		if holds, err := a.source.RefusesWrites(ctx, pauseGrace); err != nil {
			return err
		} else if !holds {
			return errors.New("the source takes writes despite the alarm")
		}
	}

	revision, err := a.source.Revision(ctx)
	if err != nil {
		return err
	}
	if revision != a.final {
		return fmt.Errorf("the source went from revision %d to %d despite the alarm", a.final, revision)
	}
	return a.checkSourceUnchanged()
}

func (a *attempt) commit(ctx context.Context) error {
	a.commitProposed = true
	_, err := a.change(ctx, linkwire.Change{
		Step:     linkwire.Commit,
		Attempt:  a.id,
		Revision: a.final,
	})
	return err
}

// undo ends an attempt that has failed with cause. It returns nil if the commit turns out to have
// taken effect.
func (a *attempt) undo(ctx context.Context, cause error) error {
	switched, abortErr := a.abort(ctx)
	switch {
	case switched:
		return nil
	case abortErr != nil && a.commitProposed:
		return fmt.Errorf("the source stays fenced until the outcome of the commit is known: %v", cause)
	}

	crashpoint.Here(crashpoint.SwitchAborted)
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	abortCommitted := abortErr == nil
	var err error
	// Lift the alarm. Either the abort is committed or the commit was never proposed, so invariant
	// 3 allows it.
	switch {
	case !a.alarmSent:
		// There is no alarm to lift.
	case abortCommitted:
		err = a.awaitLift(ctx, a.id)
	default:
		// Only this node knows that the attempt is over. awaitLift may leave the work to the next
		// leader, which would not know. So lift the alarm directly.
		err = a.source.Lift(ctx, a.id)
	}
	if err != nil {
		return conflictf("the switch was aborted (%v), but the source may still be fenced; the keyspace's leader keeps trying to disarm it: %v",
			cause, err)
	}

	crashpoint.Here(crashpoint.SwitchLifted)
	mayComeLate := a.alarmSent && !a.alarmConfirmed
	if abortCommitted && !mayComeLate {
		// Record that the alarm is gone. Without this record, watchFence keeps looking for it. That
		// is wanted for an unconfirmed alarm, which may still arrive at the source.
		_, _ = a.change(ctx, linkwire.Change{Step: linkwire.Lifted, Attempt: a.id})
	}
	return conflictf("the switch was aborted, and has left no fence at the source: %v", cause)
}

// abort commits the attempt's abort, through whichever node leads now. If the attempt's commit has
// an unknown outcome, the log decides which of the two comes first. switched reports that the
// commit did.
func (a *attempt) abort(ctx context.Context) (switched bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, abortTimeout)
	defer cancel()
	// The abort must take effect in any Raft term, also after this leader is deposed.
	const anyTerm = 0
	group := a.runner.id
	for {
		_, _, err := a.m.node.ChangeLink(ctx, group, anyTerm, linkwire.Change{Step: linkwire.Abort, Attempt: a.id})
		// The link's state does not allow the abort. Read the link to see whether the commit
		// has won.
		if errors.Is(err, mvccwire.ErrLinkChanged) {
			l, _, readErr := a.m.node.ReadLink(ctx, group)
			return readErr == nil && l.State == linkwire.Switched && l.Attempt == a.id, err
		}
		if err == nil || syncutil.Sleep(ctx, abortRetry) != nil {
			return false, err
		}
	}
}

// sourceUsers is a fingerprint of the source's users and roles. The alarm does not keep those from
// changing, so an attempt compares the fingerprints from before and after it has raised the alarm.
//
// The fingerprint is normally the revision in auth, which rises with each change of users or roles.
// Some sources cannot be asked for that revision, and auth.Known is then false.
type sourceUsers struct {
	auth source.Auth
	// access has all users and roles. It is read only if auth.Known is false.
	access source.Access
}

func (r *runner) readSourceUsers(ctx context.Context) (u sourceUsers, err error) {
	u.auth, err = r.source.Auth(ctx)
	if err == nil && !u.auth.Known {
		u.access, err = r.source.Access(ctx)
	}
	return u, err
}
