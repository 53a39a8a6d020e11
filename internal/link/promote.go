package link

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"flotilla/catalog/restore"
	"flotilla/internal/link/linkwire"
	"flotilla/internal/link/source"
	"flotilla/internal/replica/guard"
	"flotilla/internal/tenant/revisions"
	"flotilla/internal/util/syncutil"
)

const (
	maxBump = restore.MaxBumpRevision
	// lostRetry is the wait between two calls to a member that is said to be lost.
	lostRetry = 500 * time.Millisecond
)

// promote makes the keyspace writable without its source. watchFence fences the source if it comes back.
func (r *runner) promote(ctx context.Context, o switchRequest) (result SwitchResult, err error) {
	own := r.checkOwnAlarms(ctx)
	if own.Verdict == Failed { // there is no working source to stay with
		own.Verdict = Warned
	}
	result.Checks = []Check{
		r.checkReplicas(ctx).named("replicas"), own.named("keyspace"), r.checkPromotable().named("state"), r.checkLost(ctx).named("source"),
	}
	report := r.report()
	result.Final, result.Revision = report.Revision, report.Revision
	if r.ctx.Err() != nil {
		return result, errInterrupted
	}
	if result.Refusal() != nil || ctx.Err() != nil {
		return result, ctx.Err()
	}
	// The source's clients may have seen any revision that it has made, so the keyspace goes on above all of them.
	bump := max(revisions.Fresh(max(report.Revision, report.SourceRevision), time.Now())-report.Revision, o.Bump)
	result.Notes = []string{
		mayBeMissing(report),
		"the revision is bumped and the history compacted, so watchers list again; each lease gets its full TTL",
		fmt.Sprintf("a lease that the source granted in its last seconds may be missing, or have a TTL of %d s in place of its own", linkwire.PlaceholderTTL),
		"a source that is only cut off takes writes until the keyspace's leader can reach and fence it: keep clients away from it",
	}
	if revisions.Long(report.Revision + bump) {
		result.Notes = append(result.Notes, revisions.Warning)
	}
	if o.DryRun {
		return result, nil
	}
	if _, err := r.change(ctx, linkwire.Change{Step: linkwire.Promote, Attempt: newAttemptID(), Bump: bump}); err != nil {
		return result, err
	}
	result.setSwitched(r.link(), r.revision())
	r.log.Warn("the keyspace was promoted without its source", "final", result.Final, "revision", result.Revision, "lag", report.Lag)
	return result, nil
}

func (r *runner) checkPromotable() Check {
	switch l := r.link(); l.State {
	case linkwire.Copying:
		return failed("the first copy is not complete, so the keyspace has no data: restore a backup of the source")
	case linkwire.Diverged:
		return warned("the keyspace had diverged from its source: %s", l.Reason)
	}
	return passed("the keyspace has the source's data up to revision %d", r.revision())
}

// checkLost passes if the source's history is gone, or if no member serves it for as long as sourceTimeout. So an election at the
// source is not taken for its loss. Members are asked side by side, so that hung ones cannot hide one that works.
func (r *runner) checkLost(ctx context.Context) Check {
	if err := r.checkSourceUnchanged(); err != nil {
		return warned("%v", err)
	}
	ctx, cancel := context.WithTimeout(ctx, sourceTimeout)
	defer cancel()
	members := r.source.Members()
	answers := make([]error, len(members))
	var asking sync.WaitGroup
	for i, member := range members {
		asking.Go(func() {
			if answers[i] = guard.Catch(func() error { return awaitAnswer(ctx, member) }); answers[i] == nil {
				cancel()
			}
		})
	}
	asking.Wait()
	if i := slices.Index(answers, nil); i >= 0 {
		return failed("the source answers at %s: switch without --source-lost, which loses nothing, or stop the source first", members[i])
	}
	for _, err := range answers {
		if source.KindOf(err) == source.Credentials {
			return failed("the source may be running, and could not be fenced: correct the credentials, or stop the source first: %v", err)
		}
	}
	return passed("no member of the source has served a read for %v: %v", sourceTimeout, answers[0])
}

// awaitAnswer returns nil as soon as member serves a linearizable read. Otherwise it returns the last error from before the end of ctx.
func awaitAnswer(ctx context.Context, member *source.Client) (last error) {
	for {
		_, err := member.Revision(ctx)
		if err == nil || last == nil || ctx.Err() == nil {
			last = err
		}
		if err == nil || source.KindOf(err) == source.Credentials || syncutil.Sleep(ctx, lostRetry) != nil {
			return last
		}
	}
}

// mayBeMissing describes the data loss of a promotion.
func mayBeMissing(r Report) string {
	text := fmt.Sprintf("whatever the source wrote after revision %d is missing", r.Revision)
	if r.SourceRevision > r.Revision {
		text += fmt.Sprintf(", and it had reached at least revision %d", r.SourceRevision)
	}
	if !r.Confirmed {
		return text + "; this leader has never seen the keyspace caught up, so it cannot tell how old that revision is"
	}
	return text + fmt.Sprintf("; the keyspace has every write that is older than %v", r.Lag.Truncate(time.Second)+time.Second)
}
