package link

import (
	"context"
	"fmt"
	"slices"
	"time"

	"flotilla/internal/link/linkwire"
	"flotilla/internal/link/source"
	"flotilla/internal/status/findings"
	"flotilla/internal/util/syncutil"
)

// A source that its clients have left makes no more revisions, so its standby looks as if it had no
// lag. This file looks for the signs of that: a fence that another keyspace has raised, a restore
// that has retired the source, and members that disagree.

// Moved is the problem of a copy that has all of its source, while the tenant's clients may write
// elsewhere.
var Moved = Kind(findings.SourceMoved.Code)

const (
	checkingStanding = "checking that the source takes writes"
	checkingMembers  = "checking the source's other members"
)

const retiredSource = "a restore has replaced the source, and the node that answers has not heard of it"

// sourceWatch finds out whether the source is still where its tenant writes. Its fields belong to
// the goroutine of runner.watchSource.
type sourceWatch struct {
	*runner
	// These say when the source's standing was last checked, when its other members were, and when
	// a successor may next be sought.
	standingChecked, membersChecked, nextSearch time.Time
	// searchDelay and copyDelay are the last backoffs after a search that has found nothing, and
	// after a copy that has failed.
	searchDelay, copyDelay time.Duration
}

// watchSource runs until the runner ends.
func (r *runner) watchSource(ctx context.Context) {
	w := sourceWatch{
		runner:          r,
		membersChecked:  time.Now(),
		standingChecked: time.Now().Add(-mirrorInterval),
	}
	for syncutil.Sleep(ctx, untilNext(idleProbeInterval)) == nil {
		w.step(ctx)
	}
}

func (w *sourceWatch) step(ctx context.Context) {
	switch l, s := w.link(), w.verified.Load(); {
	case l.State == linkwire.Switched:
		w.recordMoved(checkingStanding, "", time.Time{})
		w.recordMoved(checkingMembers, "", time.Time{})
		if len(w.currentProblems()) > 0 {
			w.seekSuccessor(ctx)
		}
	case l.State == linkwire.Following && s != nil && s.ctx.Err() == nil:
		w.checkCurrent(ctx, s)
	case w.checkSourceUnchanged() != nil && (l.State == linkwire.Following || w.wantsCopy(l)):
		w.seekSuccessor(ctx)
	}
}

// checkCurrent makes the checks that are due. One that gets no answer leaves its last result
// standing.
func (w *sourceWatch) checkCurrent(ctx context.Context, s *session) {
	now := time.Now()
	if now.Sub(w.standingChecked) > mirrorInterval-idleProbeInterval/2 {
		before := w.link()
		standing, err := s.member.Standing(ctx)
		if err != nil {
			return
		}
		_ = w.learnTenant(ctx, standing) // the next check tries again
		w.recordMoved(checkingStanding, whyNoWrites(standing, before, w.link()), w.standingChecked)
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

// whyNoWrites returns why a source takes no writes, or "". An alarm may be the link's own if the
// link had its attempt before the source was asked, or has it afterwards.
func whyNoWrites(s source.Standing, before, after linkwire.Link) string {
	if s.Retired {
		return retiredSource
	}
	own := slices.Concat(before.Unlifted, after.Unlifted, []uint64{before.Attempt, after.Attempt})
	for _, member := range s.Fences {
		if member == 0 || !slices.Contains(own, member) {
			return fmt.Sprintf("the source has an alarm CORRUPT for member %d: another keyspace has taken over from it, or it is damaged",
				member)
		}
	}
	return ""
}

// whyMembersDiffer returns how one of the source's URLs leads to writes that the followed member
// lacks, or "". Only a member that serves a linearizable read counts, since no other takes writes.
func (w *sourceWatch) whyMembersDiffer(ctx context.Context, followed *source.Client) (string, error) {
	var ahead *source.Client
	var highest int64
	for i, member := range w.source.Members() {
		limited, cancel := context.WithTimeout(ctx, probeTimeout)
		revision, err := member.Revision(limited)
		cancel()
		if source.KindOf(err) == source.Replaced {
			if a := w.askUnpinned(ctx, w.dialed.Endpoints[i]); a.serves() {
				return fmt.Sprintf("the keyspace follows %v, but another cluster takes writes at %v",
					followed, member), nil
			}
		} else if revision > highest {
			ahead, highest = member, revision
		}
	}

	// this read is the later one, so in one cluster its revision cannot be lower
	revision, err := followed.Revision(ctx)
	if err == nil && revision < highest {
		return fmt.Sprintf("the source has split: %v, which the keyspace follows, is at revision %d, and %v at %d",
			followed, revision, ahead, highest), nil
	}
	return "", err
}

// recordMoved records the result of a check. reason is empty if it has passed. Otherwise the lag
// counts from the check before.
func (w *sourceWatch) recordMoved(work, reason string, lastChecked time.Time) {
	if reason != "" {
		w.lag.doubt(lastChecked)
		w.setProblem(work, &Problem{Moved, reason})
		return
	}
	w.setProblem(work, nil)
	if w.movedProblem() == nil {
		w.lag.endDoubt()
	}
}

// movedProblem returns a *Problem while the tenant's clients may write elsewhere than at
// the source.
func (r *runner) movedProblem() error {
	for _, p := range r.problemSet.all() {
		if p.Kind == Moved {
			return &p
		}
	}
	return nil
}

// checkSoleWriter fails if the tenant may take writes that the followed member lacks, and that a
// switch would lose. The alarms have a check of their own.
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
