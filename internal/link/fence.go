package link

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/link/linkwire"
	"flotilla/internal/link/source"
	"flotilla/internal/status/findings"
	"flotilla/mvcc/mvccwire"
)

// The problems of a fence.
var (
	// Disarmed means that the fence was lifted after the switch, and either cannot be raised again
	// or has just been.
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
	// Once one member has refused a write, a check waits watchGrace for the others, or pauseGrace
	// while clients wait for the switch.
	watchGrace = time.Second
	pauseGrace = 100 * time.Millisecond
	// raisedAgainFor is how long status reports a fence that was lifted and raised again. It
	// outlasts the delays of monitoring.
	raisedAgainFor = 10 * time.Minute
	// sourceTimeout bounds a few small calls to the source. It allows for skipping two hung
	// members.
	sourceTimeout = 6 * time.Second
)

// raisingAgain is the activity whose problem reports such a fence. It sorts after "fence", so a
// fence that is down now comes first.
const raisingAgain = "raising the fence again"

// watchFence keeps the source's alarms in line with the link. While the link has no attempt, it has
// no timer and makes no call.
func (r *runner) watchFence(ctx context.Context) {
	timer := time.NewTimer(fenceInterval)
	defer timer.Stop()
	for ctx.Err() == nil {
		changed := r.linkChanged()
		_ = r.reconcileFence(ctx) // it has reported the problem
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

// reconcileFence waits for an attempt under way, and then does what the link's state calls for. It
// reports and returns what is wrong.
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
	if l.Attempt == 0 {
		return &Problem{
			Unfenced,
			"the link was restored from a snapshot of a cluster, so this keyspace never fences the source: see that it is shut down",
		}
	}
	if !l.Fenced {
		if err := r.raiseFence(ctx, l); err != nil {
			return &Problem{
				Unfenced,
				fmt.Sprintf("the lost source is not fenced yet, and takes writes from any client that reaches it: %v",
					err),
			}
		}
	}

	breach, err := r.findBreach(ctx, l)
	if err != nil {
		breach = Problem{Kind(l.Cause), l.Reason}
	} else if string(breach.Kind) != l.Cause || breach.Detail != l.Reason {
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

// raiseFence fences the source of a switched keyspace. The alarm may be sent more than once,
// because a late copy only fences again.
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

// mayFence returns nil if this keyspace is still the one that takes the writes. A deposed leader
// must not fence a source that an operator has taken back into use after the link has ended. And if
// a later switch has fenced this keyspace, the source may be its successor.
func (r *runner) mayFence(ctx context.Context, l linkwire.Link) error {
	switch now, _, err := r.m.node.ReadLink(ctx, r.id); {
	case err != nil:
		return err
	case now.Attempt != l.Attempt:
		return mvccwire.ErrLinkChanged
	case r.machine.Head().Fenced():
		return errors.New("the keyspace is fenced itself, and leaves the source as it is")
	case l.Fenced && r.m.host.View().IsSuspended(r.id):
		// the link of a declared standby runs on under a suspension
		return errors.New("the keyspace is suspended, and leaves the source as it is until it is resumed")
	}
	return nil
}

// renewAlarm restores the effect of an alarm that is listed and has none. etcd 3.4 and 3.5 act only
// on the first alarm CORRUPT, so all must be lifted before it is raised again.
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

// fenceHolds reports whether the source refuses writes. Each member of etcd is tried. A keyspace
// lists its alarms from the very state by which it refuses a write, on all replicas alike. So there
// the list is as good as a try, and costs no entry in its log.
func (r *runner) fenceHolds(ctx context.Context, l linkwire.Link, grace time.Duration) (bool, error) {
	if !leaderStateOf(l).Flotilla {
		return r.source.RefusesWrites(ctx, grace)
	}
	alarms, err := r.source.Alarms(ctx)
	return hasFence(alarms, l.Attempt), err
}

// findBreach raises the fence again if it was lifted. It returns the zero Problem if the source is
// then fenced and unchanged.
func (r *runner) findBreach(ctx context.Context, l linkwire.Link) (Problem, error) {
	holds, err := r.fenceHolds(ctx, l, watchGrace)
	if err != nil {
		return Problem{}, err
	}

	revision, err := r.source.Revision(ctx)
	// a source that has become a follower takes no writes, and needs no fence
	if !holds && source.KindOf(err) != source.Unsupported {
		if err := r.raiseFence(ctx, l); err != nil {
			detail := fmt.Sprintf("the fence was lifted, so both sides take writes (split brain), and it cannot be raised again: %.200v",
				err)
			if revision > l.Final {
				detail += fmt.Sprintf("; the keyspace lacks the revisions %d to %d", l.Final+1, revision)
			}
			return Problem{Disarmed, detail}, nil
		}
		r.raisedAgain = time.Now()
		revision, err = r.source.Revision(ctx)
	}
	if err == nil {
		revision, err = r.lastWritten(ctx, l, revision)
	}
	if err != nil {
		return Problem{}, err
	}

	switch {
	case revision > l.Final:
		return Problem{Written, fmt.Sprintf("the source has the revisions %d to %d, which the keyspace lacks: "+
			"`etcdctl watch --prefix '' --rev %[1]d` there lists them", l.Final+1, revision)}, nil
	case revision < l.Final:
		return Problem{
			Restored,
			fmt.Sprintf("the source is fenced, but has gone back from revision %d to %d; the keyspace lacks anything "+
				"written there after that restore", l.Final, revision),
		}, nil
	}

	auth, err := r.source.Auth(ctx)
	// etcd begins at 1, and a keyspace at 0
	if err == nil && auth.Known && auth.Revision > max(l.AuthRevision, 1) {
		return Problem{Written, "users or roles were changed at the source, and the keyspace lacks those changes"}, nil
	}
	return Problem{}, err
}

// reportRaisedAgain keeps a fence that was lifted in the status for a while, because whatever has
// lifted it will do so again, also after the link has ended. The caller holds r.fencing.
func (r *runner) reportRaisedAgain() {
	var problem error
	if time.Since(r.raisedAgain) < raisedAgainFor {
		problem = &Problem{
			Disarmed,
			fmt.Sprintf(
				"the source was found without its fence at %s, and was fenced again: it was disarmed or restored, "+
					"or NOSPACE has changed at etcd 3.4 or 3.5",
				r.raisedAgain.UTC().Format(time.RFC3339),
			),
		}
	}
	r.setProblem(raisingAgain, problem)
}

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
