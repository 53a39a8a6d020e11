package host

import (
	"context"
	"sync"

	"flotilla/raft/wire"
)

// This file runs a program's jobs at the leaders of groups. Group.workWhileLeading runs the jobs of
// one group for as long as this node leads it. Group.WhileLeader calls that in the caller's
// goroutine, and Host.WhileLeader in one goroutine for each group that is led here.

// WhileLeader calls work each time that this node becomes the group's leader.
func (g *Group) WhileLeader(ctx context.Context, work func(ctx context.Context)) {
	ctx, cancel := g.host.whileRunning(ctx)
	defer cancel()
	if g.host.WaitMinLevel(ctx) != nil {
		return
	}
	isDeleted := func() bool {
		row, _ := g.host.View().PeekGroup(g.id)
		return row.Deleted
	}
	for g.host.mayWork(ctx) && !isDeleted() {
		g.workWhileLeading(ctx, work)
		g.awaitStatus(ctx, func() bool { return g.jobTerm() != 0 || isDeleted() })
	}
}

// WhileLeader runs a job for each group of a kind that this node leads.
func (h *Host) WhileLeader(ctx context.Context, kind string, work func(context.Context, *Group)) {
	ctx, cancel := h.whileRunning(ctx)
	defer cancel()
	if h.WaitMinLevel(ctx) != nil {
		return
	}
	jobs := &leaderJobs{host: h, kind: kind, work: work, running: map[GroupID]bool{}}
	defer jobs.goroutines.Wait()

	// An imported group has its leader before its row, so the catalog must be followed too. The
	// feed begins with every replica, which covers the rows up to this view.
	last := h.View()
	jobs.goroutines.Go(func() {
		for view := range h.Topology(ctx) {
			for row := range view.ChangedSince(last) {
				jobs.startIfDue(ctx, row.ID)
			}
			last = view
		}
	})

	feed := h.engine.Follow()
	defer feed.Close()
	for {
		select {
		case <-feed.Changed():
		case <-ctx.Done():
			return
		}
		for _, id := range feed.Take() {
			jobs.startIfDue(ctx, id)
		}
	}
}

// leaderJobs is the state of one call of Host.WhileLeader.
type leaderJobs struct {
	host       *Host
	kind       string
	work       func(context.Context, *Group)
	goroutines sync.WaitGroup

	mu sync.Mutex
	// running has the groups that have a goroutine. That goroutine checks isDue under mu before it
	// ends, so it misses no term for which startIfDue has left the work to it.
	running map[GroupID]bool
}

func (j *leaderJobs) startIfDue(ctx context.Context, id GroupID) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.running[id] || !j.isDue(ctx, id) {
		return
	}
	j.running[id] = true
	j.goroutines.Go(func() {
		row, _ := j.host.View().PeekGroup(id)
		g := j.host.namedHandle(id, row.PlainName)
		for j.continues(ctx, id) {
			g.workWhileLeading(ctx, func(ctx context.Context) { j.work(ctx, g) })
		}
	})
}

// continues reports whether the goroutine of group id is still needed. If not, it must end.
func (j *leaderJobs) continues(ctx context.Context, id GroupID) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.isDue(ctx, id) {
		return true
	}
	delete(j.running, id)
	return false
}

func (j *leaderJobs) isDue(ctx context.Context, id GroupID) bool {
	row, found := j.host.View().PeekGroup(id)
	isOfKind := found && id != wire.MetadataGroup && row.Kind == j.kind
	return isOfKind && j.host.mayWork(ctx) && j.host.Group(id).jobTerm() != 0
}

// mayWork reports whether a job may begin. A context from whileRunning ends a moment later than the
// node's own, which is what ends awaitStatus.
func (h *Host) mayWork(ctx context.Context) bool { return ctx.Err() == nil && h.ctx.Err() == nil }

// jobTerm returns the term in which this node leads the group. It returns 0 if the node does not,
// or if the group is deleted or still being imported.
func (g *Group) jobTerm() Term {
	if row, found := g.host.View().PeekGroup(g.id); !found || row.Deleted {
		return 0
	}
	return g.ledTerm()
}

// workWhileLeading calls work once for each term in which this node leads the group, and returns
// when it does not lead.
func (g *Group) workWhileLeading(ctx context.Context, work func(context.Context)) {
	for g.host.mayWork(ctx) {
		term := g.jobTerm()
		if term == 0 {
			return
		}
		g.workDuring(ctx, term, work)
	}
}

// workDuring calls work with a context that ends when jobTerm is no longer term. If work returns
// earlier, workDuring waits for that.
func (g *Group) workDuring(ctx context.Context, term Term, work func(context.Context)) {
	awaitEnd := func(ctx context.Context) {
		g.awaitStatus(ctx, func() bool { return g.jobTerm() != term })
	}
	job, cancel := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel()
	watcher.Go(func() {
		defer cancel()
		awaitEnd(job)
	})
	work(job)
	cancel()
	awaitEnd(ctx)
}
