package disaster

import (
	"context"
	"errors"
	"slices"

	"flotilla/client"
	"flotilla/internal/admin/ops"
)

// maxRepeats is how often one run repeats the restrictions or the restores that were interrupted.
const maxRepeats = 2

// interruptible is a Backup that can tell why a restore has failed.
type interruptible interface {
	// wasInterrupted reports whether the last restore of g has failed for a reason that may have
	// passed, such as a broken connection to the cluster.
	wasInterrupted(g *ops.GroupRecovery) bool
}

var _ interruptible = (*Bucket)(nil)

// isInterruption reports whether err is a failure of a request to the cluster that may have passed.
func isInterruption(err error) bool {
	failure, fromCluster := errors.AsType[*client.Error](err)
	return fromCluster && failure.Retryable()
}

// restrict calls Backup.Restrict, and repeats it if it was interrupted. Otherwise a short silence
// of the network would hold back all groups.
func (r *run) restrict(ctx context.Context) error {
	for repeats := 0; ; repeats++ {
		notes, err := r.request.Backup.Restrict(ctx)
		if err == nil {
			r.noteFailure("")
		}
		r.note(notes...)
		if !isInterruption(err) || repeats == maxRepeats || ctx.Err() != nil {
			return err
		}
	}
}

// noteOutcome records how a restore of g has ended.
func (b *Bucket) noteOutcome(g *ops.GroupRecovery, err error) {
	b.interrupted[g.Group] = isInterruption(err)
}

func (b *Bucket) wasInterrupted(g *ops.GroupRecovery) bool { return b.interrupted[g.Group] }

// repeatInterrupted repeats the restores from the backup that were interrupted. A short silence of
// the network ends all that are under way.
//
// Such a restore may have got anywhere, so the groups are planned again, as a second command would
// do. Only the interrupted groups are taken from that plan, since the operator has agreed to those.
// If the plan fails, they keep their Problem.
func (r *run) repeatInterrupted(ctx context.Context) {
	backup, canTell := r.request.Backup.(interruptible)
	for range maxRepeats {
		var interrupted []*ops.GroupRecovery
		for i := range r.Groups {
			if g := &r.Groups[i]; canTell && !g.Done && backup.wasInterrupted(g) {
				interrupted = append(interrupted, g)
			}
		}
		if len(interrupted) == 0 || ctx.Err() != nil {
			return
		}

		again := &run{cluster: r.cluster, request: r.request, lostRequest: r.lostRequest, location: r.location}
		if err := again.planGroups(ctx); err != nil || again.BackupError != "" {
			return
		}
		r.restoreAgain(ctx, interrupted, again.Groups)
		r.countRecovered()
	}
}

// restoreAgain restores those of the groups that the new plan still takes from the backup, and
// records the outcome in groups. A group that the plan lacks was restored after all.
func (r *run) restoreAgain(ctx context.Context, groups []*ops.GroupRecovery, plan []ops.GroupRecovery) {
	var repeated, replanned []*ops.GroupRecovery
	for _, g := range groups {
		i := slices.IndexFunc(plan, func(now ops.GroupRecovery) bool { return now.Group == g.Group })
		if i < 0 {
			g.Done, g.Problem = true, ""
			if g.Backup.Only {
				r.note(g.Name() + ": its restore was interrupted, so check with `flotilla status` whether its trust and settings are back")
			}
		} else if plan[i].From == ops.FromBackup && plan[i].Problem == "" {
			repeated, replanned = append(repeated, g), append(replanned, &plan[i])
		}
	}
	if len(repeated) == 0 {
		return
	}

	r.note(r.request.Backup.Restore(ctx, replanned)...)
	for i, g := range repeated {
		g.Done, g.Problem, g.Successor = replanned[i].Done, replanned[i].Problem, replanned[i].Successor
	}
}
