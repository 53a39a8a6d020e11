package link

import (
	"context"
	"fmt"
	"time"

	"flotilla/internal/admin/revisions"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/host/restore"
)

// maxBump is the most by which an operator may ask to raise the revision in a promotion.
const maxBump = restore.MaxBumpRevision

// promote makes the keyspace writable without its source, which the operator has declared lost. The
// runner is the part of the keyspace's leader that does the work of its link to the source.
//
// The keyspace is a copy that has followed the source. A normal switch first fences the source, so
// that it takes no more writes, and copies the rest. A promotion can do neither, so the writes that
// have not reached the copy are lost. If the source comes back, watchFence fences it then.
//
// promote first runs its checks, each of which passes, warns or fails. If one fails, promote stops
// without an error, and the caller sees the failure in result.Checks. Otherwise it raises the
// keyspace's revision and commits the promotion. In the result, Final is the last revision taken
// from the source, and Revision is the keyspace's revision after the raise.
func (r *runner) promote(ctx context.Context, o switchRequest) (result SwitchResult, err error) {
	own := r.checkOwnAlarms(ctx)
	// An alarm of the keyspace prevents a normal switch. Here it only causes a warning, because
	// there is no source to stay with.
	if own.Verdict == Failed {
		own.Verdict = Warned
	}

	// Check that the source is really lost: the keyspace's voters try to reach it.
	lost, voters := r.checkLost(ctx, o)
	result.Checks = []Check{
		r.checkReplicas(ctx).named("replicas"),
		own.named("keyspace"),
		r.checkPromotable().named("state"),
		lost.named("source"),
		voters.named("voters"),
	}
	inherited := r.link().IsInherited()
	if inherited {
		result.Checks = append(result.Checks, warnOfInherited())
	}
	report := r.report()
	result.Final = report.Revision
	result.Revision = report.Revision
	if r.isDeposed() {
		return result, errInterrupted
	}

	// Refusal is not nil if a check has failed.
	if result.Refusal() != nil || ctx.Err() != nil {
		return result, ctx.Err()
	}
	// The source's clients may have seen revisions that the copy lacks. So raise (bump) the
	// keyspace's revision above any that the source can have reached. revisions.Fresh derives such
	// a revision from the clock. The operator may ask for a larger bump.
	highest := max(report.Revision, report.SourceRevision)
	bump := max(revisions.Fresh(highest, time.Now())-report.Revision, o.Bump)
	result.Notes = []string{
		mayBeMissing(report),
		"the revision is bumped and the history compacted, so watchers list again; each lease gets its full TTL",
		linkwire.LeaseWarning("a lease that the source granted in its last seconds"),
	}
	if !inherited {
		result.Notes = append(result.Notes, "a source that is only cut off takes writes "+
			"until one of the keyspace's voters can reach and fence it: keep clients away from it")
	}
	// Warn if the new revision has more than 14 digits. Clients that are written in Lua round such
	// numbers.
	if revisions.Long(report.Revision + bump) {
		result.Notes = append(result.Notes, revisions.Warning)
	}

	if o.DryRun {
		return result, nil
	}
	promotion := linkwire.Change{Step: linkwire.Promote, Attempt: NewAttemptID(r.m.host.View(), r.id), Bump: bump}
	if _, err := r.change(ctx, promotion); err != nil {
		return result, err
	}

	result.setSwitched(r.link(), r.revision())
	r.log.Warn("the keyspace was promoted without its source",
		"final", result.Final, "revision", result.Revision, "lag", report.Lag)
	return result, nil
}

// checkPromotable checks that the copy has data. It warns if the copy has diverged from its source.
// It also warns if the keyspace's clients (its tenant) may have moved to a third place, and write
// there instead of at the source.
func (r *runner) checkPromotable() Check {
	switch l := r.link(); l.State {
	case linkwire.Copying:
		return failed("the first copy is not complete, so the keyspace has no data: restore a backup of the source")
	case linkwire.Diverged:
		return warned("the keyspace had diverged from its source: %s", l.Reason)
	}
	if err := r.movedProblem(); err != nil {
		return warned("the tenant may have a writer elsewhere, which this switch does not fence: %v", err)
	}
	return passed("the keyspace has the source's data up to revision %d", r.revision())
}

// mayBeMissing returns a note that tells the operator which writes a promotion loses.
func mayBeMissing(r Report) string {
	text := fmt.Sprintf("whatever the source wrote after revision %d is missing", r.Revision)
	if r.SourceRevision > r.Revision {
		text += fmt.Sprintf(", and it had reached at least revision %d", r.SourceRevision)
	}
	// r.Lag is the age of the copy. It is known only if r.Confirmed, which says that this leader
	// has seen the copy catch up with the source.
	if !r.Confirmed {
		return text + "; this leader has never seen the keyspace caught up, so it cannot tell how old that revision is"
	}
	return text +
		fmt.Sprintf("; the keyspace has every write that is older than %v", r.Lag.Truncate(time.Second)+time.Second)
}
