package keyspaces

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/tenant/retention"
	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/stage"
)

const (
	// maxCompacting is the number of keyspaces whose compactions may be in progress at once.
	maxCompacting = 8
	// compactTimeout bounds the proposal of one compaction. If it fails, a later round tries again.
	compactTimeout = 5 * time.Second
	// minRoundInterval and maxRoundInterval bound the time between two rounds of the compactor.
	minRoundInterval = time.Second
	maxRoundInterval = 10 * time.Second
	// panicLabelCompaction names this work in the report of a panic.
	panicLabelCompaction = "the automatic compaction"
)

// Retention says how much history AutoCompact keeps. If both fields are set, a revision is kept if
// either of them asks for it.
type Retention struct {
	// Age keeps every revision that was the current one within this time.
	Age time.Duration
	// Revisions keeps this many revisions before the current one.
	Revisions int64
}

// AutoCompact sets the retention of the keyspaces that this node leads. The setting "compaction" of
// a keyspace or of the cluster takes precedence. A zero Retention keeps all history. Call
// AutoCompact once, after Start, and with the same value on every node.
func (n *Node) AutoCompact(r Retention) {
	p := retention.Policy{Age: max(r.Age, 0), Revisions: max(r.Revisions, 0)}
	if p.IsOff() {
		return
	}
	n.log.Info("automatic compaction discards older history of every keyspace that this node leads, unless the setting compaction applies to it",
		"age", r.Age, "revisions", r.Revisions)
	n.compactor.flagPolicy.Store(&p)
	// Warn in the status if other nodes have a different retention.
	n.runPeriodically(compareFlagsInterval, n.compactor.compareFlags)
}

// retentionOf returns how much history keyspace g keeps while this node leads it, and where that
// setting comes from.
func (n *Node) retentionOf(g flotilla.GroupID) (retention.Policy, retention.Source) {
	return retention.Of(n.host.View(), g, *n.compactor.flagPolicy.Load())
}

// compactor compacts the keyspaces that this node leads, which discards their old revisions. A
// policy says how much history a keyspace keeps. Its step is the time between two compactions, such
// as 6 minutes for a policy that keeps one hour. The compactor works in rounds: each round visits
// all local replicas, and proposes the compactions that are due.
//
// To keep history by age, it must know when each revision was current. A revision carries no time,
// and writing times to a keyspace would keep it from sleeping. So each replica keeps a timeline,
// which records when it has seen some of the revisions (revisionclock.go). These rules hold:
//
//  1. No age is overestimated. Ages come from the monotonic clock alone, so the time for which a
//     node is down does not count.
//  2. Ages survive a change of leader, a restart and the move of a replica: followers record them
//     too, nodes store them in a file, and a new replica asks the others for them (inheritAges).
//  3. A keyspace with nothing to free has no timeline, and gets no proposal.
//  4. The compactor never waits for group 0. The settings come from the node's own catalog, once
//     the node has caught up after its start (Serving).
//
// The continuous backup ships commands from the Raft log and does not read the history, so no
// compaction waits for it.
type compactor struct {
	node *Node
	// flagPolicy is the policy of AutoCompact, which comes from the node's command-line flags. It
	// is never nil.
	flagPolicy atomic.Pointer[retention.Policy]
	// flagsDiffer is the warning that the status shows if other nodes have a different policy in
	// their flags. Otherwise it is nil.
	flagsDiffer atomic.Pointer[protocol.Finding]

	// mu guards the map of timelines and the timelines in it. Only the goroutine of tick changes
	// the map, so that goroutine may read the map without mu.
	mu             sync.Mutex
	revisionClocks map[flotilla.GroupID]*revisionClock

	// Only the goroutine that runs tick uses the fields below.

	file      revisionClockFile
	lastRound time.Time
	// minStep caches the shortest step among the keyspaces' settings, and view is the catalog's
	// view from which it was computed. minStep is 0 if no setting asks for compaction.
	view    *catalog.View
	minStep time.Duration
}

// compaction is a compaction that is due, with the policy that made it due. The zero value means
// that none is due.
type compaction struct {
	revision int64
	policy   retention.Policy
}

func newCompactor(n *Node, dataDir string) *compactor {
	c := &compactor{
		node:           n,
		revisionClocks: map[flotilla.GroupID]*revisionClock{},
		file:           revisionClockFile{dir: dataDir},
	}
	c.flagPolicy.Store(new(retention.Policy))
	return c
}

func (c *compactor) start() {
	c.load()
	agesService.Serve(c.node.host, c.serveAges)
	flagsService.Serve(c.node.host, c.serveFlags)
	c.node.runPeriodically(minRoundInterval, c.tick)
}

// tick runs a round if it is time for one. While nothing asks for compaction, it visits no replica.
func (c *compactor) tick() {
	step := c.shortestStep()
	// Rounds are one step apart, but at most maxRoundInterval. The elapsed time is rounded to whole
	// ticks, so that a tick that comes slightly early still counts.
	early := time.Since(c.lastRound).Round(minRoundInterval) < min(step, maxRoundInterval)
	idle := step == 0 && len(c.revisionClocks) == 0
	if idle || early || !c.node.host.Serving() {
		return
	}
	c.lastRound = time.Now()
	c.compactAll(c.observeAll())
	c.inheritAges()
	if c.file.isDue(step) {
		c.save()
	}
}

// shortestStep returns the shortest time between two compactions (see stepOf) among all policies,
// or 0 if all are off.
func (c *compactor) shortestStep() time.Duration {
	if v := c.node.host.View(); v != c.view {
		c.view, c.minStep = v, 0
		for g := range v.Live() {
			// Settings are the group's settings.
			p, _ := retention.Stored(g.Settings)
			c.minStep = shorterStep(c.minStep, p)
		}
	}
	return shorterStep(c.minStep, *c.flagPolicy.Load())
}

// shorterStep returns the smaller of step and the step of p. A step of 0 means that there is none
// yet, and a policy that is off has none.
func shorterStep(step time.Duration, p retention.Policy) time.Duration {
	switch {
	case p.IsOff():
		return step
	case step == 0:
		return stepOf(p)
	}
	return min(step, stepOf(p))
}

// observeAll brings the timelines up to date, and returns the compactions that this node is to
// propose.
func (c *compactor) observeAll() map[flotilla.GroupID]compaction {
	n := c.node
	due := map[flotilla.GroupID]compaction{}
	kept := make(map[flotilla.GroupID]*revisionClock, len(c.revisionClocks))
	for _, g := range n.store.Groups() {
		// The guard reports a panic.
		_ = n.guard.RunUnlessSuspended(g, panicLabelCompaction, func() error {
			revisionClock, next := c.observe(g)
			if revisionClock != nil {
				kept[g] = revisionClock
			}
			if next.revision > 0 {
				due[g] = next
			}
			return nil
		})
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.revisionClocks = kept
	return due
}

// observe records the present revision of keyspace g in its timeline. It returns that timeline, or
// nil if g needs none. It also returns the compaction that is due, if any.
func (c *compactor) observe(g flotilla.GroupID) (*revisionClock, compaction) {
	n, line := c.node, c.revisionClocks[g]
	machine := n.store.Lookup(g)
	if machine == nil {
		return nil, compaction{}
	}

	summary := machine.Summary()
	// Size counts all versions of the keys, and SizeInUse only the current ones.
	nothingToFree := summary.Size == summary.SizeInUse
	if line == nil && nothingToFree {
		return nil, compaction{}
	}

	policy, _ := n.retentionOf(g)
	if policy.IsOff() || !hasOrdinaryName(n.host.View(), g) {
		return nil, compaction{}
	}

	replica, _ := n.host.Replica(g)
	leads, suspended := replica.Leader == n.host.NodeID(), n.guard.Suspended(g)
	c.mu.Lock()
	defer c.mu.Unlock()

	switch {
	case line == nil:
		line = new(revisionClock)
	case !leads && summary.Revision < line.newest().revision:
		// The replica is catching up, as after a restart, and is behind its own timeline. Keep the
		// timeline unchanged.
		return line, compaction{}
	case nothingToFree:
		return nil, compaction{}
	}

	// Read the clock after Summary, so that the revision is never taken for older than it is.
	now := time.Now()
	line.record(policy, summary.Revision, now)
	// Only the leader compacts. It does not while the guard has suspended the keyspace's optional
	// work after panics. A keyspace that follows a source repeats the compactions of that source
	// instead.
	if !leads || suspended || machine.Link().Follows() {
		return line, compaction{}
	}
	return line, compaction{revision: line.due(summary, now), policy: policy}
}

// hasOrdinaryName reports whether a keyspace is in normal use under its own name. Other keyspaces
// are not compacted:
//   - A keyspace that is being imported or restored has yet to get its settings. Its timeline must
//     not begin before that, or it could be compacted under the wrong policy.
//   - A keyspace that a restore has replaced is kept for the sake of its contents.
func hasOrdinaryName(v *catalog.View, id flotilla.GroupID) bool {
	return v.StageOf(id) == stage.Live
}

// compactAll proposes the compactions in due. It starts no further proposal once it has run for
// maxRoundInterval. A keyspace without a quorum holds it up until a timeout. But the order of the
// map is random, so such keyspaces cannot starve the others in every round.
func (c *compactor) compactAll(due map[flotilla.GroupID]compaction) {
	n, began := c.node, time.Now()
	var proposals errgroup.Group
	proposals.SetLimit(maxCompacting)
	for g, next := range due {
		if n.ctx.Err() != nil || time.Since(began) > maxRoundInterval {
			break
		}
		proposals.Go(func() error {
			return n.guard.RunUnlessSuspended(g, panicLabelCompaction, func() error {
				return c.compact(g, next)
			})
		})
	}
	if err := proposals.Wait(); err != nil && n.ctx.Err() == nil {
		n.log.Warn("an automatic compaction failed and will be repeated", "error", err)
	}
}

// compact proposes one compaction. It ignores the keyspace's response, because a client may have
// compacted further in the meantime.
func (c *compactor) compact(g flotilla.GroupID, next compaction) error {
	n := c.node
	// The policy may have changed while this compaction waited for earlier ones to end.
	if p, _ := n.retentionOf(g); p != next.policy {
		return nil
	}
	ctx, cancel := context.WithTimeout(n.ctx, compactTimeout)
	defer cancel()
	request := mvccwire.AppendInt(nil, etcdfield.CompactionRequestRevision, next.revision)
	if _, err := n.Propose(ctx, n.host.Group(g), mvccwire.Request(mvccwire.OpCompact, request)); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	// Remember when, and up to which revision, this node last had the keyspace compacted.
	c.revisionClocks[g].proposed = revisionSample{time.Now(), next.revision}
	return nil
}
