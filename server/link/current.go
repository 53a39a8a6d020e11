package link

import (
	"context"
	"fmt"
	"slices"
	"time"

	"flotilla/internal/admin/status/findings"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/util/syncutil"
	"flotilla/server/link/source"
)

// A standby is a keyspace that keeps a copy of a source. The tenant is the application whose data
// is copied.
//
// If the tenant's clients have moved from the source to yet another cluster, the source makes no
// more revisions. The standby then seems to have no lag, although it is out of date. This file
// looks for three signs of such a move:
//
//   - Another keyspace has taken over from the source, and has fenced it: it has raised the alarm
//     CORRUPT there, so that the source refuses writes.
//   - A restore has retired the source, and put a new keyspace, its successor, in its place.
//   - The source's members disagree, so they are no longer one cluster.
//
// The first two are the source's "standing", for which one member is asked. The third takes a read
// at every member. The checks belong to the runner, which does the copying at the standby's leader.
// While any sign is present, the runner reports the problem Moved, and lets the reported lag grow.

// Moved is the kind of problem in which the copy has everything from its source, but the tenant's
// clients may be writing elsewhere.
var Moved = Kind(findings.SourceMoved.Code)

const (
	// The runner keeps at most one problem for each of its activities. These are the names of the
	// activities for the two checks.
	checkingStanding = "checking that the source takes writes"
	checkingMembers  = "checking the source's other members"
)

const retiredSource = "a restore has replaced the source, and the node that answers has not heard of it"

// sourceWatch checks whether the tenant still writes to the source. Its fields belong to the
// goroutine of runner.watchSource.
type sourceWatch struct {
	*runner
	// standingChecked is when the source was last asked whether it is fenced or retired (its
	// source.Standing), and membersChecked when its other members were last read. nextSearch is the
	// earliest time for seekSuccessor to look again.
	standingChecked, membersChecked, nextSearch time.Time
	// searchDelay is the current backoff after seekSuccessor has found no successor. copyDelay is
	// the current backoff after copying a successor has failed.
	searchDelay, copyDelay time.Duration
	// succeeded says that a copy of the successor has replaced the keyspace.
	succeeded bool
}

// watchSource runs the checks of this file periodically, until the runner ends.
func (r *runner) watchSource(ctx context.Context) {
	w := sourceWatch{
		runner:         r,
		membersChecked: time.Now(),
		// Backdated, so that the first step checks the standing.
		standingChecked: time.Now().Add(-mirrorInterval),
	}
	for syncutil.Sleep(ctx, untilNext(idleProbeInterval)) == nil {
		w.step(ctx)
	}
}

// step does one round of watchSource. What it does depends on the link:
//   - If the standby has taken over from the source (Switched), there is nothing to check.
//   - If the standby follows the source normally, step runs the checks that are due.
//   - If the source is known to have been restored or replaced (checkSourceUnchanged fails), and
//     the standby still wants its data, step looks for the source's successor.
//   - If the copy has diverged, step only looks for a fence, which a broken switch may have left.
func (w *sourceWatch) step(ctx context.Context) {
	switch l, s := w.link(), w.verified.Load(); {
	case l.State == linkwire.Switched:
		// After a switch, the clients are meant to have left the source, so clear the results of
		// both checks.
		w.recordMoved(checkingStanding, "", time.Time{})
		w.recordMoved(checkingMembers, "", time.Time{})
		// A problem with the fence may mean that the source was restored, and that its successor
		// has to be fenced instead.
		problems := w.currentProblems()
		if len(problems) > 0 {
			w.seekSuccessor(ctx)
		}
		w.replacementExamined.Store(slices.ContainsFunc(problems, isReplacement))
	case l.State == linkwire.Following && s != nil && s.ctx.Err() == nil:
		// s is the session through which the runner is receiving events from one member of the
		// source. It has verified that this member's history continues the copy's.
		w.replacementExamined.Store(false)
		w.checkCurrent(ctx, s)
	case w.checkSourceUnchanged() != nil && (l.State == linkwire.Following || w.wantsCopy(l)):
		w.seekSuccessor(ctx)
		w.replacementExamined.Store(!w.succeeded)
	case l.State == linkwire.Diverged && time.Since(w.standingChecked) >= mirrorInterval:
		w.standingChecked = time.Now()
		if standing, err := w.source.Standing(ctx); err == nil {
			w.sourceTakesNoWrites.Store(whyFenced(standing, l, w.link()) != "")
		}
	}
}

// checkCurrent runs the checks that are due. A check that gets no answer keeps its last result.
func (w *sourceWatch) checkCurrent(ctx context.Context, s *session) {
	now := time.Now()
	// The standing is checked every mirrorInterval, and this function runs once per
	// idleProbeInterval. Half of the latter is allowed as slack, so that a check which is almost
	// due does not slip by a whole round.
	if now.Sub(w.standingChecked) > mirrorInterval-idleProbeInterval/2 {
		before := w.link()
		standing, err := s.member.Standing(ctx)
		if err != nil {
			return
		}
		// Record the source's tenant id in the link, if an older version has left it out.
		_ = w.learnTenant(ctx, standing) // after a failure, the next check tries again
		reason := whyFenced(standing, before, w.link())
		w.sourceTakesNoWrites.Store(reason != "")
		if standing.Retired {
			reason = retiredSource
		}
		w.recordMoved(checkingStanding, reason, w.standingChecked)
		w.standingChecked = now
		if standing.Retired {
			w.seekSuccessor(ctx)
		}
	}

	if now.Sub(w.membersChecked) >= membersInterval && len(w.dialed.Endpoints) > 1 {
		if reason, err := w.whyMembersDiffer(ctx, s.member); err == nil {
			w.recordMoved(checkingMembers, reason, w.membersChecked)
			w.membersChecked = now
		}
	}
}

// whyFenced describes an alarm that keeps the source from taking writes, or returns "".
//
// s.Fences has the member id of each alarm CORRUPT. When a keyspace attempts to take over, it
// raises the alarm with the attempt's id in place of a member id. The alarms of this link's own
// attempts do not count: the current one (Attempt), and aborted ones whose alarm is still raised
// (Unlifted). An attempt may have begun or ended while the source was asked, so before and after
// are the link at both times.
func whyFenced(s source.Standing, before, after linkwire.Link) string {
	own := slices.Concat(before.Unlifted, after.Unlifted, []uint64{before.Attempt, after.Attempt})
	for _, member := range s.Fences {
		if member == 0 || !slices.Contains(own, member) {
			return fmt.Sprintf("the source has an alarm CORRUPT for member %d: another keyspace has taken over from it, or it is damaged",
				member)
		}
	}
	return ""
}

// whyMembersDiffer checks whether another of the source's URLs leads to writes that the followed
// member lacks. It returns a description of that, or "". It considers only members that serve a
// linearizable read, since no others take writes.
func (w *sourceWatch) whyMembersDiffer(ctx context.Context, followed *source.Client) (string, error) {
	var ahead *source.Client
	var highest int64
	for i, member := range w.source.Members() {
		limited, cancel := context.WithTimeout(ctx, probeTimeout)
		revision, err := member.Revision(limited)
		cancel()
		// This URL answers with another cluster id. Ask it again without insisting on the source's
		// id, to see whether that cluster serves reads.
		if source.KindOf(err) == source.Replaced {
			if a := w.askUnpinned(ctx, w.dialed.Endpoints[i]); a.serves() {
				return fmt.Sprintf("the keyspace follows %v, but another cluster takes writes at %v",
					followed, member), nil
			}
		} else if revision > highest {
			ahead, highest = member, revision
		}
	}

	// Read the followed member last. In a single cluster, a later linearizable read cannot return a
	// lower revision.
	revision, err := followed.Revision(ctx)
	if err == nil && revision < highest {
		return fmt.Sprintf("the source has split: %v, which the keyspace follows, is at revision %d, and %v at %d",
			followed, revision, ahead, highest), nil
	}
	return "", err
}

// recordMoved records the result of the check named work. reason is empty if the check has passed.
// Otherwise the clients may have been writing elsewhere since lastChecked, the time of the previous
// check, and the lag is reported as at least the time since then.
func (w *sourceWatch) recordMoved(work, reason string, lastChecked time.Time) {
	if reason != "" {
		w.lag.suspectMove(lastChecked)
		w.setProblem(work, &Problem{Moved, reason})
		return
	}
	w.setProblem(work, nil)
	if w.movedProblem() == nil {
		w.lag.clearSuspectedMove()
	}
}

// movedProblem returns the runner's problem of the kind Moved, or nil if there is none.
func (r *runner) movedProblem() error {
	for _, p := range r.problemSet.all() {
		if p.Kind == Moved {
			return &p
		}
	}
	return nil
}

// checkSoleWriter returns an error if the tenant may be writing somewhere other than at the
// followed member. Taking over from the source would lose those writes. It ignores the source's
// alarms, which checkSourceAlarms covers.
func (r *runner) checkSoleWriter(ctx context.Context) error {
	if p := r.problemSet.all()[checkingMembers]; p.Kind != "" {
		return &p
	}
	return r.withMember(ctx, func(ctx context.Context, member *source.Client) error {
		standing, err := member.Standing(ctx)
		if standing.Retired {
			return &Problem{Moved, retiredSource}
		}
		return err
	})
}
