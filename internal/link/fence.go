package link

import (
	"context"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/admin/findings"
	"flotilla/internal/link/linkwire"
)

// The problems of a fence.
var (
	// Disarmed means that somebody has lifted the fence after the switch.
	Disarmed = Kind(findings.SourceDisarmed.Code)
	// Written means that the source has changes that the switched keyspace lacks.
	Written = Kind(findings.SourceWritten.Code)
	// Unfenced means that the source has not come back since the keyspace was promoted.
	Unfenced = Kind(findings.SourceUnfenced.Code)
	// StillFenced means that the alarm of an aborted attempt may stand, and cannot be lifted.
	StillFenced = Kind(findings.SourceStillFenced.Code)
)

const (
	// fenceInterval is how often the source's alarms are listed while one matters. Each list costs etcd a write to its WAL.
	fenceInterval = 2 * time.Second
	// sourceTimeout bounds a few small calls to the source. It allows for skipping two hung members.
	sourceTimeout = 6 * time.Second
)

// watchFence keeps the source's alarms in line with the link. While the link has no attempt, it has no timer and makes no call.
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

// reconcileFence waits for an attempt under way, and then does what the link's state calls for. It reports and returns what is wrong.
func (r *runner) reconcileFence(ctx context.Context) (err error) {
	if err := r.fencing.Acquire(ctx, 1); err != nil {
		return err
	}
	defer r.fencing.Release(1)
	limited, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	if l := r.link(); l.State == linkwire.Switched {
		err = r.verifyFence(limited, l)
	} else if err = r.liftAborted(limited, l); err != nil {
		err = &Problem{StillFenced, fmt.Sprintf("an aborted switch may have left the alarm CORRUPT at the source: %v", err)}
	}
	if ctx.Err() == nil {
		r.setProblem("fence", err)
	}
	return err
}

// verifyFence checks the source of a switched keyspace. It records a breach in the link, so that the breach is still reported after
// the source has been shut down.
func (r *runner) verifyFence(ctx context.Context, l linkwire.Link) error {
	if l.Attempt == 0 {
		return &Problem{Unfenced, "the link was restored from a snapshot of a cluster, so this keyspace never fences the source: see that it is shut down"}
	}
	if !l.Fenced {
		if err := r.raiseFence(ctx, l); err != nil {
			return &Problem{Unfenced, fmt.Sprintf("the lost source is not fenced yet, and takes writes from any client that reaches it: %v", err)}
		}
	}
	breach, err := r.findBreach(ctx, l)
	if err != nil {
		breach = Problem{Kind(l.Cause), l.Reason}
	} else if string(breach.Kind) != l.Cause || breach.Detail != l.Reason {
		_, err = r.change(ctx, linkwire.Change{Step: linkwire.Breach, Attempt: l.Attempt, Cause: string(breach.Kind), Reason: breach.Detail})
	}
	if breach.Kind != "" {
		return &breach
	}
	return err
}

// raiseFence fences the source of a switched keyspace. Nothing lifts that alarm, so it may be sent more than once.
func (r *runner) raiseFence(ctx context.Context, l linkwire.Link) error {
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	member, _, err := r.source.Pin(ctx)
	if err != nil {
		return err
	}
	// A deposed leader must not fence a source that an operator has taken back into use after the link has ended.
	if now, _, err := r.m.node.ReadLink(ctx, r.id); err != nil || now.Attempt != l.Attempt {
		return err
	}
	if err := member.Fence(ctx, l.Attempt); err != nil {
		return err
	}
	r.log.Info("the source was fenced", "attempt", l.Attempt)
	_, err = r.change(ctx, linkwire.Change{Step: linkwire.Fenced, Attempt: l.Attempt})
	return err
}

// findBreach returns the zero Problem if the source is fenced and unchanged.
func (r *runner) findBreach(ctx context.Context, l linkwire.Link) (Problem, error) {
	alarms, err := r.source.Alarms(ctx)
	if err != nil {
		return Problem{}, err
	}
	revision, err := r.source.Revision(ctx)
	if err != nil {
		return Problem{}, err
	}
	const disarmed = "somebody has disarmed the source, so both sides take writes (split brain)"
	lacks := fmt.Sprintf("the source has the revisions %d to %d, which the keyspace lacks: `etcdctl watch --prefix '' --rev %[1]d` there lists them",
		l.Final+1, revision)
	switch fenced := hasFence(alarms, l.Attempt); {
	case !fenced && revision > l.Final:
		return Problem{Disarmed, disarmed + "; " + lacks}, nil
	case !fenced:
		return Problem{Disarmed, disarmed}, nil
	case revision > l.Final:
		return Problem{Written, lacks}, nil
	case revision < l.Final:
		return Problem{Restored, fmt.Sprintf("the source is fenced, but has gone back from revision %d to %d; the keyspace lacks anything "+
			"written there after that restore", l.Final, revision)}, nil
	}
	auth, err := r.source.Auth(ctx)
	if err == nil && auth.Known && auth.Revision > max(l.AuthRevision, 1) { // etcd begins at 1, and a keyspace at 0
		return Problem{Written, "users or roles were changed at the source, and the keyspace lacks those changes"}, nil
	}
	return Problem{}, err
}

func hasFence(alarms []*pb.AlarmMember, attempt uint64) bool {
	return slices.ContainsFunc(alarms, func(a *pb.AlarmMember) bool { return a.Alarm == pb.AlarmType_CORRUPT && a.MemberID == attempt })
}

// foreignFence returns an error if there is an alarm CORRUPT that no attempt of l has raised.
func foreignFence(alarms []*pb.AlarmMember, l linkwire.Link) error {
	for _, a := range alarms {
		ours := a.MemberID != 0 && (a.MemberID == l.Attempt || slices.Contains(l.Unlifted, a.MemberID))
		if a.Alarm == pb.AlarmType_CORRUPT && !ours {
			return fmt.Errorf("the source has an alarm CORRUPT for member %d that this keyspace did not raise: the source is damaged, "+
				"or another keyspace has taken over from it; find out which before you disarm it", a.MemberID)
		}
	}
	return nil
}
