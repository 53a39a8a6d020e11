package standby

import (
	"cmp"
	"context"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/advice"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/phrase"
	"flotilla/internal/util/syncutil"
	"flotilla/server/link/source"
)

// loop keeps this cluster a standby of its source. It runs while this node leads group 0. The
// operator names the source in a declaration (catalog.Standby). A keyspace at the source is an
// original, and the keyspace that follows it here, through a link, is its copy.
//
// Each pass of the loop has these steps:
//  1. Read the descriptions of both clusters. The embedded reader keeps them in l.here and l.there
//     (the source).
//  2. Compare them. The comparison lists the keyspaces that need a link (needLink), those that have
//     no complete copy yet (incomplete), and those that follow their original (copies).
//  3. Queue the missing links, which workers make in the background.
//  4. Give each copy the policy of its original: its quota, settings and access.
//  5. Publish the remaining problems as findings, which the cluster's status shows.
//
// The source's history hash changes when the source is restored or rebuilt.
// The declaration stores the hash that was last accepted.
//
// The fields belong to the goroutine of Keeper.keep.
type loop struct {
	*reader
	declared catalog.Standby
	queue    *copyQueue
	// awaitingPolicy is the set of keyspaces that this loop has seen without a complete copy. A
	// keyspace stays in it until its copy is complete and has the original's policy.
	awaitingPolicy map[string]bool
	// settledAt is when a pass last found nothing to do. It is zero if the last pass had work.
	// While it is set, passes skip the comparison unless a cluster's description has changed.
	settledAt time.Time
	// sourceAnsweredAt is when the source last answered, or else when the loop began.
	sourceAnsweredAt time.Time
	// hasAdoptedAll says that a pass without the source has found no link left to adopt.
	hasAdoptedAll bool
}

// keep runs the passes of a loop for the declaration d until ctx ends. It then clears the findings
// (report) and the plan (latestPlan) that the passes have left in k.
func (k *Keeper) keep(ctx context.Context, d catalog.Standby) {
	defer k.report.Store(nil)
	defer k.latestPlan.Store(nil)
	r, err := k.newReader(d)
	if err != nil { // a node of another version may have accepted URLs that this version rejects
		k.publish(d, unreadable(d, err))
		<-ctx.Done()
		return
	}
	defer r.source.Close()

	l := loop{reader: r, declared: d, awaitingPolicy: map[string]bool{}, sourceAnsweredAt: time.Now()}
	l.queue = newCopyQueue(func(ctx context.Context, name string) error {
		return k.cfg.Keyspaces.Guard().Do(guard.NoGroup, "making a link for the standby", func() error {
			return k.follow(ctx, d, name)
		})
	})
	defer l.queue.workers.Wait()

	ctx, cancel := context.WithCancel(ctx) // a panic must end the workers too
	defer cancel()
	for interval := time.Duration(0); syncutil.Sleep(ctx, interval) == nil; {
		interval = pollInterval
		if l.pass(ctx) {
			interval = busyInterval
		}
	}
}

// follow makes the keyspace name follow its original at the source that d declares.
func (k *Keeper) follow(ctx context.Context, d catalog.Standby, name string) error {
	_, err := k.cfg.Links.Follow(ctx, name, optionsOf(d, name))
	return err
}

// pass runs one pass of the loop. It reports whether it has changed a policy, or links are being
// made. The next pass then comes sooner.
func (l *loop) pass(ctx context.Context) (busy bool) {
	if time.Since(l.settledAt) > recheckInterval && !l.settledAt.IsZero() {
		// A cluster whose digest is unchanged sends no description, and the digest does not cover
		// the sizes of keyspaces. So forget the digests from time to time, to read both clusters
		// in full.
		l.settledAt, l.here.Digest, l.there.Digest = time.Time{}, nil, nil
	}

	sourceChanged, err := l.readSource(ctx)
	if err != nil {
		l.passWithoutSource(ctx, err)
		return false
	}

	l.sourceAnsweredAt = time.Now()
	localChanged, err := l.readLocal(ctx)
	if err != nil {
		l.settledAt = time.Time{}
		var own problems
		own.add(failed("this cluster cannot be compared with its source", err))
		l.publishUnlessEnded(ctx, own.findings()...)
		return false
	}
	if !sourceChanged && !localChanged && !l.settledAt.IsZero() {
		return false
	}

	c := l.compare(ctx, l.host.View().Standby())
	// If the operator has changed the declaration, this loop is about to be stopped.
	if !withoutHistoryHash(c.declared).Equal(l.declared) {
		return false
	}

	return l.actOn(ctx, c)
}

// actOn does steps 3 to 5 of a pass for the comparison c, and returns the result of the pass. It
// keeps the plan, which says what each keyspace still lacks, in l.latestPlan. A failover needs that
// plan if the source is lost by then.
func (l *loop) actOn(ctx context.Context, c *comparison) (busy bool) {
	for _, name := range c.incomplete {
		l.awaitingPolicy[name] = true
	}
	adoptErr := l.adoptLinks(ctx, c.keyspacesHere, c.adoptableNow())
	if adoptErr != nil {
		c.problems.add(failed("a link that came with the restore of this cluster cannot fence its source yet", adoptErr))
	}
	l.queue.setWanted(ctx, c.needLink)
	changed, err := l.copyPolicies(ctx, c, c.copies)
	if err != nil {
		c.problems.add(failed("quota, settings or access differ from those at the source", err), changed...)
		l.latestPlan.Store(new(c.plan(changed)))
	} else {
		l.forgetCompleted(c)
		l.latestPlan.Store(new(c.plan(nil)))
	}

	stale, renewErr := c.renewIssuers(ctx, l.local)
	if renewErr != nil {
		c.problems.add(failed("it does not follow the rotation of a site's CA", renewErr), stale...)
	}

	exposed, withdrawErr := c.withdrawIssuers(ctx, l.local)
	if withdrawErr != nil {
		c.problems.add(failed("the copy still admits the next tenant of its name", withdrawErr), exposed...)
	}

	l.sourceDigest.Store(new(l.there.Digest))
	// Record the orphans, which are the copies whose original was deleted.
	orphansErr := l.storeOrphans(ctx, c)
	l.addIncomplete(c)
	l.publishUnlessEnded(ctx, c.problems.findings()...)
	l.settledAt = time.Time{}
	// A failure only keeps a purge at the source incomplete, so it is no finding.
	hasReported := l.reportErased(ctx) == nil
	hadNoWork := len(changed) == 0 && len(c.needLink) == 0 && len(stale) == 0 && hasReported
	if hadNoWork && err == nil && orphansErr == nil && adoptErr == nil && withdrawErr == nil {
		l.settledAt = time.Now()
	}
	changedPolicy := err == nil && len(changed) > 0
	return changedPolicy || l.queue.busy()
}

// passWithoutSource takes the place of a pass while the source cannot be read. The copies in
// l.awaitingPolicy still get their policy, from the source's last description, because a failover
// may come next. All other copies are left as they are, even if an operator changes them meanwhile.
func (l *loop) passWithoutSource(ctx context.Context, cause error) {
	l.settledAt = time.Time{}
	l.queue.setWanted(ctx, nil)
	kind := source.KindOf(cause)
	// Report a silent or leaderless source only after unreadableAfter, and any other failure
	// immediately.
	if time.Since(l.sourceAnsweredAt) >= unreadableAfter || (kind != source.Unreachable && kind != source.NoLeader) {
		l.publishUnlessEnded(ctx, unreadable(l.declared, cause))
	}
	l.hasAdoptedAll = l.hasAdoptedAll || l.adoptByAddress(ctx, l.declared)
	if l.there == nil || len(l.awaitingPolicy) == 0 {
		return
	}

	if _, err := l.readLocal(ctx); err != nil {
		return
	}
	c := l.compare(ctx, l.host.View().Standby())
	awaiting := slices.DeleteFunc(slices.Clone(c.copies), func(p pair) bool {
		return !l.awaitingPolicy[p.name]
	})
	if _, err := l.copyPolicies(ctx, c, awaiting); err == nil && !l.queue.busy() {
		clear(l.awaitingPolicy)
	}
}

// forgetCompleted removes the keyspaces whose copies are complete from l.awaitingPolicy.
func (l *loop) forgetCompleted(c *comparison) {
	for name := range l.awaitingPolicy {
		if _, incomplete := slices.BinarySearch(c.incomplete, name); !incomplete {
			delete(l.awaitingPolicy, name)
		}
	}
}

// copyPolicies copies the source's revocations of certificates (Mirror), and then gives the given
// copies the policies of their originals. It returns the copies whose policy differed.
func (l *loop) copyPolicies(ctx context.Context, c *comparison, copies []pair) (changed []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, policyTimeout)
	defer cancel()
	// A copy is held back if the source has a new history hash, and its policy would change the
	// copy's access. A restored source may have lost access rules that only the copy still has. So
	// copy only the revocations, until an operator has confirmed the declaration.
	if held := c.heldBack(); len(held) > 0 {
		c.problems.add(heldBack, held...)
		return nil, l.local.Mirror(ctx, c.rulesToMirror(nil))
	}
	// If the source has a new history hash and no copy is held back, accept that hash, once all
	// originals could be compared.
	if c.there.HistoryHash != c.declared.HistoryHash && c.seesAllOriginals() {
		if err := l.acceptHistoryHash(ctx, c); err != nil {
			return nil, err
		}
	}

	mirrorErr := l.local.Mirror(ctx, c.rulesToMirror(copies))
	// If the revocations could not be copied, go on only with the keyspaces that are suspended at
	// the source, because a suspension must not wait. The others must wait: their policy may trust
	// a new CA, and so let in a revoked certificate of that CA.
	if mirrorErr != nil {
		copies = slices.DeleteFunc(slices.Clone(copies), func(p pair) bool {
			return !p.there.Suspended
		})
	}

	policy, err := c.planPolicy(ctx, l.local, copies)
	if err != nil {
		return nil, cmp.Or(mirrorErr, err)
	}
	if policy.refusal != nil {
		c.problems.add(failed("the clients of a CA would be refused here", policy.refusal), policy.untrusted...)
	}

	changed = policy.changed()
	if len(changed) > 0 {
		l.cfg.Logger.Info("the standby copies quota, settings or access from its source",
			"keyspaces", survey.Names("keyspace", changed))
		err = policy.apply(ctx, l.local)
	}
	return changed, cmp.Or(mirrorErr, firstOf(err))
}

// acceptHistoryHash stores the source's present history hash in the declaration. It does nothing if
// an operator has changed the declaration since the comparison c was made.
func (l *loop) acceptHistoryHash(ctx context.Context, c *comparison) error {
	return l.local.ChangeStandby(ctx, func(d catalog.Standby) catalog.Standby {
		if d.Equal(c.declared) {
			d.HistoryHash = c.there.HistoryHash
		}
		return d
	})
}

// firstOf returns the first of some joined errors. A finding has no room for more.
func firstOf(err error) error {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		return firstOf(joined.Unwrap()[0])
	}
	return err
}

// addIncomplete adds to c's problems the keyspaces whose links cannot be made, and those that are
// being copied.
func (l *loop) addIncomplete(c *comparison) {
	names, err := l.queue.failed()
	if err != nil {
		c.problems.add(failed("it cannot be followed", err), names...)
	}
	beingCopied := slices.DeleteFunc(slices.Clone(c.incomplete), func(name string) bool {
		return slices.Contains(names, name)
	})
	if len(beingCopied) > 0 {
		c.problems.add(copying, beingCopied...)
	}
}

// unreadable returns the finding for a source whose description cannot be read.
func unreadable(d catalog.Standby, err error) protocol.Finding {
	switch source.KindOf(err) {
	case source.Unreachable, source.NoLeader:
		// The links that wait for a failover report this too, and their step takes precedence.
		return advice.SiteUnreachable(d, advice.CheckSite)
	}
	return emit.Finding(findings.StandbyIncomplete,
		phrase.Of("new keyspaces and changes of access are not copied: %v", err),
		phrase.Next("correct_declaration",
			"correct `standby` in the file of `flotilla apply`, or the directory of credentials on every node"))
}

// publishUnlessEnded publishes findings, unless ctx has ended. So the errors of a cancelled pass
// stay out of the status and the log.
func (l *loop) publishUnlessEnded(ctx context.Context, list ...protocol.Finding) {
	if ctx.Err() == nil {
		l.publish(l.declared, list...)
	}
}
