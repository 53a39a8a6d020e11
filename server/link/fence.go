package link

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/admin/status/findings"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/mvccwire"
	"flotilla/server/link/source"
)

// A keyspace that follows a source takes over from it in a switch. From then on the source must
// take no writes, or the two would differ. The fence ensures that: it is etcd's alarm CORRUPT at
// the source, which makes the source refuse writes.
//
// Each try at a switch is an attempt, and has an id. An alarm names a member, and the fence has the
// attempt's id in that place, so a keyspace can recognize its own alarms. A promotion is a switch
// while the source is unreachable; its fence is raised when the source comes back.
//
// This file is the part of the runner, the code at the keyspace's leader, that looks after fences.
// It lifts those of aborted attempts, and keeps the fence up after a switch. It also reports a
// breach: a fence that was lifted, or a source that has changed despite it. It works from these
// fields of the link, which is the keyspace's replicated record of its source:
//
//   - Attempt is the id of the running or successful attempt, or 0 if there must be no fence.
//   - Fenced says that the alarm of Attempt has been seen at the source.
//   - Unlifted has the aborted attempts whose alarms may still stand.
//   - Final is the last revision that the keyspace took from the source.
//   - Cause and Reason are the kind and the text of the breach that was recorded last.

// These are the problems that a fence can have.
var (
	// Disarmed means that the fence was lifted after the switch. Either it cannot be raised again,
	// or it was raised again only recently.
	Disarmed = Kind(findings.SourceDisarmed.Code)
	// Written means that the source has changes that the switched keyspace lacks.
	Written = Kind(findings.SourceWritten.Code)
	// Unfenced means that the source has not come back since the keyspace was promoted.
	Unfenced = Kind(findings.SourceUnfenced.Code)
	// StillFenced means that the alarm of an aborted attempt may stand, and cannot be lifted.
	StillFenced = Kind(findings.SourceStillFenced.Code)
)

const (
	// fenceInterval is how often the fence is checked while one matters. Each check costs etcd a
	// write to its WAL for each member.
	fenceInterval = 2 * time.Second
	// A check of the fence tries a write at each member of the source. Once one member has refused
	// it, the check waits watchGrace for the answers of the others. During a switch it waits only
	// pauseGrace, because clients' writes are paused meanwhile.
	watchGrace = time.Second
	pauseGrace = 100 * time.Millisecond
	// raisedAgainFor is how long the status reports a fence that was lifted and raised again. It is
	// long enough for monitoring to notice.
	raisedAgainFor = 10 * time.Minute
	// sourceTimeout bounds a few small calls to the source. It allows for skipping two hung
	// members.
	sourceTimeout = 6 * time.Second
)

// A runner reports one problem for each of its named activities (setProblem). raisingAgain is the
// activity whose problem is a fence that was lifted and raised again. Problems are listed in the
// order of their activities' names. This name sorts after "fence", so the problem of a fence that
// is down right now is listed first.
const raisingAgain = "raising the fence again"

// watchFence calls reconcileFence whenever the link changes, and every fenceInterval while the link
// has an attempt, current or aborted. Without one, it has no timer and makes no call to the source.
func (r *runner) watchFence(ctx context.Context) {
	timer := time.NewTimer(fenceInterval)
	defer timer.Stop()
	for ctx.Err() == nil {
		changed := r.linkChanged()
		_ = r.reconcileFence(ctx) // reconcileFence has reported the problem
		timer.Stop()
		if l := r.link(); l.Attempt != 0 || len(l.Unlifted) > 0 {
			timer.Reset(fenceInterval)
		}
		select {
		case <-changed:
		case <-timer.C:
		case <-ctx.Done():
		}
	}
}

// reconcileFence waits until no attempt is running, by acquiring the semaphore r.fencing, which an
// attempt holds. Then it verifies the fence if the keyspace has switched, and otherwise lifts the
// fences of aborted attempts. It reports any problem in the status, and also returns it.
func (r *runner) reconcileFence(ctx context.Context) (err error) {
	if err := r.fencing.Acquire(ctx, 1); err != nil {
		return err
	}
	defer r.fencing.Release(1)

	limited, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	if l := r.link(); l.State == linkwire.Switched {
		err = r.verifyFence(limited, l)
		r.reportRaisedAgain()
	} else {
		err = r.liftAborted(limited, l)
		if err != nil {
			err = &Problem{
				StillFenced,
				fmt.Sprintf("an aborted switch may have left the alarm CORRUPT at the source: %v", err),
			}
		}
	}

	if ctx.Err() == nil {
		r.setProblem("fence", err)
	}
	return err
}

// verifyFence keeps the source of a switched keyspace fenced. It records a breach in the link, so
// that the breach is still reported after the source has been shut down.
func (r *runner) verifyFence(ctx context.Context, l linkwire.Link) error {
	// A link without an attempt was inherited from a restored cluster, and must not fence.
	if l.MayBeAdopted() {
		return &Problem{Unfenced, unfencedAsInherited}
	}
	if l.Attempt == 0 {
		return &Problem{
			Unfenced,
			"the link was restored from a snapshot of a cluster, so this keyspace never fences the source: unless this is a drill, see that it is shut down",
		}
	}
	// The source has not been fenced yet, as after a promotion.
	if !l.Fenced {
		if err := r.raiseFence(ctx, l); err != nil {
			return &Problem{
				Unfenced,
				fmt.Sprintf("the lost source is not fenced yet, and takes writes from any client that reaches it: %v",
					err),
			}
		}
	}

	// Check the source, and store the result in the link if it differs from the stored one.
	breach, err := r.findBreach(ctx, l)
	if err != nil {
		// The source cannot be checked, so report the breach that was recorded last, if any.
		breach = Problem{Kind(l.Cause), l.Reason}
	} else if !l.HasCause(string(breach.Kind), breach.Detail) {
		_, err = r.change(ctx, linkwire.Change{
			Step:    linkwire.Breach,
			Attempt: l.Attempt,
			Cause:   string(breach.Kind),
			Reason:  breach.Detail,
		})
	}
	if breach.Kind != "" {
		return &breach
	}
	return err
}

// raiseFence fences the source of a switched keyspace. Pin chooses a member that has just answered,
// and the alarm is sent to that member. Unlike an attempt that may still be aborted, raiseFence may
// send the alarm more than once. A duplicate that arrives late does no harm, since the source is to
// stay fenced.
func (r *runner) raiseFence(ctx context.Context, l linkwire.Link) error {
	member, _, err := r.source.Pin(ctx)
	if err == nil {
		err = r.mayFence(ctx, l)
	}
	if err == nil {
		err = member.Fence(ctx, l.Attempt)
	}
	if err != nil {
		return err
	}

	// Test the fence, because the source may list the alarm and still take writes.
	if holds, err := r.fenceHolds(ctx, l, watchGrace); err != nil {
		return err
	} else if !holds {
		if err := r.renewAlarm(ctx, member, l); err != nil {
			return err
		}
	}

	r.log.Info("the source was fenced", "attempt", l.Attempt)
	if !l.Fenced {
		_, err = r.change(ctx, linkwire.Change{Step: linkwire.Fenced, Attempt: l.Attempt})
	}
	return err
}

// mayFence returns nil if this keyspace is still the one that takes the writes. It reads the link
// afresh, because l may be outdated. That prevents two mistakes:
//   - The link has ended, and an operator has taken the source back into use. A deposed leader that
//     has not heard of this would fence the source.
//   - The source has taken over again in a later switch, and has fenced this keyspace. Fencing the
//     source too would leave no side that takes writes.
func (r *runner) mayFence(ctx context.Context, l linkwire.Link) error {
	switch now, _, err := r.m.node.ReadLink(ctx, r.id); {
	case err != nil:
		return err
	case now.Attempt != l.Attempt:
		return mvccwire.ErrLinkChanged
	case r.machine.Head().Fenced():
		return errors.New("the keyspace is fenced itself, and leaves the source as it is")
	case l.Fenced && r.m.host.View().IsSuspended(r.id):
		// Suspending a keyspace does not stop its link if that belongs to a declared standby
		// (package standby), so the suspension must be checked here.
		return errors.New("the keyspace is suspended, and leaves the source as it is until it is resumed")
	}
	return nil
}

// renewAlarm handles a source that lists the fence's alarm but still takes writes. etcd 3.4 and 3.5
// act only on the first alarm CORRUPT, so all such alarms must be lifted before the fence is
// raised again.
func (r *runner) renewAlarm(ctx context.Context, member *source.Client, l linkwire.Link) error {
	alarms, err := member.Alarms(ctx)
	if err != nil {
		return err
	}
	if foreignFence(alarms, l) != nil {
		return errors.New("it has another alarm CORRUPT, which it does not obey: restart or stop its members")
	}
	if err := r.mayFence(ctx, l); err != nil {
		return err
	}

	for _, a := range alarms {
		if a.Alarm != pb.AlarmType_CORRUPT {
			continue
		}
		if err := member.Lift(ctx, a.MemberID); err != nil {
			return err
		}
	}

	if err := member.Fence(ctx, l.Attempt); err != nil {
		return err
	}
	if holds, err := r.fenceHolds(ctx, l, watchGrace); err != nil || holds {
		return err
	}
	return errors.New("it takes writes despite the alarm CORRUPT")
}

// fenceHolds reports whether the source refuses writes. With etcd, it tries a write at each member.
// Once one member has refused, the others have the time grace to answer.
//
// With a flotilla source, it only lists the alarms, which costs no log entry and is just as good:
// every replica there lists its alarms from the same state by which it refuses a write.
func (r *runner) fenceHolds(ctx context.Context, l linkwire.Link, grace time.Duration) (bool, error) {
	// The link also stores what the keyspace's leaders have learned about the source, such as
	// whether that is a flotilla keyspace.
	if !leaderStateOf(l).Flotilla {
		return r.source.RefusesWrites(ctx, grace)
	}
	alarms, err := r.source.Alarms(ctx)
	return hasFence(alarms, l.Attempt), err
}

// findBreach checks that the source is still fenced, and that its keys and users have not changed
// since the switch. It raises the fence again if it was lifted. It returns the zero Problem if the
// source is then fenced and unchanged.
func (r *runner) findBreach(ctx context.Context, l linkwire.Link) (Problem, error) {
	holds, err := r.fenceHolds(ctx, l, watchGrace)
	if err != nil {
		return Problem{}, err
	}

	revision, err := r.source.Revision(ctx)
	// Raise a lifted fence again. The exception is a source that answers with Unsupported. That is
	// a flotilla keyspace which has itself begun to follow another, so it takes no writes and needs
	// no fence.
	if !holds && source.KindOf(err) != source.Unsupported {
		if err := r.raiseFence(ctx, l); err != nil {
			return splitBrainProblem(l, revision, err), nil
		}
		r.raisedAgainAt = time.Now()
		revision, err = r.source.Revision(ctx)
	}
	if err != nil {
		return Problem{}, err
	}

	return r.findChange(ctx, l, revision)
}

// splitBrainProblem returns the Problem for a lifted fence that could not be raised again because
// of err. revision is the source's present revision.
func splitBrainProblem(l linkwire.Link, revision int64, err error) Problem {
	detail := fmt.Sprintf("the fence was lifted, so both sides take writes (split brain), and it cannot be raised again: %.200v",
		err)
	if revision > l.Final {
		detail += fmt.Sprintf("; the keyspace lacks the revisions %d to %d", l.Final+1, revision)
	}
	return Problem{Disarmed, detail}
}

// findChange returns a Problem if the keys or the users of the source have changed since the
// switch, and otherwise the zero Problem. revision is the source's present one, and l.Final is the
// last revision that the keyspace took from the source.
func (r *runner) findChange(ctx context.Context, l linkwire.Link, revision int64) (Problem, error) {
	// A restore of the source can raise its revision without any write, which is no breach.
	// lastWritten returns l.Final if such a restore explains the higher revision, and otherwise
	// returns the revision unchanged.
	written, err := r.lastWritten(ctx, l, revision)
	switch {
	case err != nil:
		return Problem{}, err
	case written > l.Final:
		return Problem{Written, fmt.Sprintf("the source has the revisions %d to %d, which the keyspace lacks: "+
			"`etcdctl watch --prefix '' --rev %[1]d` there lists them; "+
			"if a restore has compacted them, look for keys with a mod_revision from %[1]d on", l.Final+1, written)}, nil
	case written < l.Final:
		return Problem{
			Restored,
			fmt.Sprintf("the source is fenced, but has gone back from revision %d to %d; the keyspace lacks anything "+
				"written there after that restore", l.Final, written),
		}, nil
	}

	restored := revision != written
	return r.findChangeOfUsers(ctx, l, restored)
}

// findChangeOfUsers is the part of findChange for users and roles. Clients cannot change those of
// the keyspace while it has the link. restored says that the source was restored since the switch.
func (r *runner) findChangeOfUsers(ctx context.Context, l linkwire.Link, restored bool) (Problem, error) {
	auth, err := r.source.Auth(ctx)
	if err != nil {
		return Problem{}, err
	}
	// Each change of users or roles raises the source's Auth revision, and l.AuthRevision is the
	// one that the keyspace has copied. Known is false if the source could not be asked. An Auth
	// revision of 1 is no change, because etcd begins to count at 1, and a keyspace at 0.
	if auth.Known && auth.Revision > max(l.AuthRevision, 1) {
		return Problem{Written, "users or roles were changed at the source, and the keyspace lacks those changes"}, nil
	}
	// Turning Auth on does not raise that revision, and with Auth off etcd 3.5 does not show it.
	if auth.Enabled != r.machine.Summary().AuthEnabled {
		return Problem{Written, "Auth is on at only one of the source and the keyspace"}, nil
	}
	if !restored {
		return Problem{}, nil
	}

	// A restore may take the Auth revision back, so only the contents can show a later change.
	access, err := r.source.Access(ctx)
	if err != nil {
		return Problem{}, err
	}
	difference, err := r.accessDifference(ctx, auth, access)
	if difference == nil || err != nil {
		return Problem{}, err
	}
	return Problem{Written, "the source was restored, and " + difference.Detail}, nil
}

// reportRaisedAgain keeps a fence that was lifted and raised again in the status for a while. The
// operator must learn of it, because whatever lifted the fence may do so again after the link has
// ended, when nothing raises it any more. The caller holds r.fencing.
func (r *runner) reportRaisedAgain() {
	var problem error
	if time.Since(r.raisedAgainAt) < raisedAgainFor {
		problem = &Problem{
			Disarmed,
			fmt.Sprintf(
				"the source was found without its fence at %s, and was fenced again: it was disarmed or restored, "+
					"or NOSPACE has changed at etcd 3.4 or 3.5",
				r.raisedAgainAt.UTC().Format(time.RFC3339),
			),
		}
	}
	r.setProblem(raisingAgain, problem)
}

// hasFence reports whether alarms include the fence of an attempt.
func hasFence(alarms []*pb.AlarmMember, attempt uint64) bool {
	return slices.ContainsFunc(alarms, func(a *pb.AlarmMember) bool {
		return a.Alarm == pb.AlarmType_CORRUPT && a.MemberID == attempt
	})
}

// foreignFence returns an error if there is an alarm CORRUPT that no attempt of l has raised.
func foreignFence(alarms []*pb.AlarmMember, l linkwire.Link) error {
	for _, a := range alarms {
		ours := a.MemberID != 0 && (a.MemberID == l.Attempt || slices.Contains(l.Unlifted, a.MemberID))
		if a.Alarm == pb.AlarmType_CORRUPT && !ours {
			return fmt.Errorf(
				"the source has an alarm CORRUPT for member %d that this keyspace did not raise: the source is damaged, "+
					"or another keyspace has taken over from it; find out which before you disarm it",
				a.MemberID,
			)
		}
	}
	return nil
}
