package backup

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/property"
	"flotilla/internal/inside"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

// An operator who stops the backup may tear the cluster down next. So the backup stops only after
// each group's leader has uploaded all writes from before the request, and has found them in a
// listing of the bucket.

const (
	// A stop waits up to lateAfter for a group. It gives up sooner if the group has had no leader,
	// or failing uploads, for stopWait. stopPoll is the pause between two questions to a leader.
	stopWait = 5 * time.Second
	stopPoll = 100 * time.Millisecond
	// stopConcurrency is how many groups a stop checks at a time.
	stopConcurrency = 64
	// stopLookTries is how often a leader waits shipNowTimeout for a look before it replies.
	stopLookTries = 3
)

// lastWritesService asks a group's leader to upload the group's writes up to an index.
var lastWritesService = peerrpc.NewService(
	"backup.lastwrites", peerrpc.Record[lastWritesRequest](&codec), peerrpc.Record[lastWritesReply](&codec),
)

type lastWritesRequest struct {
	Group flotilla.GroupID
	// Index is 0 in the first request, and then that of the first reply. A busy group is always
	// ahead of its backup, so the goal must not move.
	Index flotilla.Index
	// Catalog is the caller's index of group 0. A leader with an older catalog might answer for an
	// earlier location of the backup, or not know that a restored keyspace is in use.
	Catalog flotilla.Index
}

// lastWritesReply is zero unless the node leads the group, has a quorum, and has the catalog.
type lastWritesReply struct {
	Leads bool
	// Index is that of the request. For 0, it covers all writes acknowledged before the call.
	Index flotilla.Index
	// IsShipped says that the backup reaches Index, and Failing that the node's uploads fail.
	IsShipped, Failing bool
}

// stopper ends the backup.
type stopper struct {
	*Node
	positions  *Positions
	heartbeats *heartbeats
	coverage   *coverage
	uploadJobs *uploadJobs
	looks      *lastLooks
	saver      *snapshotSaver
	trigger    *roundTrigger
}

// ForceStop ends the backup even if it lacks acknowledged writes, which Configure refuses. The
// nodes first upload what they can within a second.
func (s *stopper) ForceStop(ctx context.Context) error {
	return s.stopAfter(ctx, func(context.Context) error { return nil })
}

// stopAfter asks all nodes for a last round, and ends the backup if check then passes.
func (s *stopper) stopAfter(ctx context.Context, check func(context.Context) error) error {
	was, err := settingsBefore(ctx, s.Node, s.heartbeats, catalog.Backup{})
	if err != nil {
		return err
	}
	if was.IsZero() {
		// There is no backup to end. But a restore of the cluster may have left the backup's
		// settings out, and marked them as missing. Clear that mark, since the operator wants
		// no backup.
		return inside.Admin(s.host).SettleMissing(ctx, "", property.Backup)
	}

	soon, cancel := context.WithTimeout(ctx, shipNowTimeout)
	defer cancel()
	shipNowService.Gather(soon, s.host, s.host.Reached(), peerrpc.None{})
	if err := check(ctx); err != nil {
		return err
	}
	return inside.Admin(s.host).SetBackup(ctx, catalog.Backup{})
}

// awaitAllShipped waits until the backup has every write that was acknowledged before the call. It
// fails with CodeUnsafe at the first group for which that is not confirmed in time.
func (s *stopper) awaitAllShipped(ctx context.Context) error {
	checks, running := errgroup.WithContext(ctx)
	checks.SetLimit(stopConcurrency)
	for g := range s.host.View().Live() {
		// The successor of an unfinished restore has had no client yet.
		if g.Stage().AwaitsName() || running.Err() != nil {
			continue
		}
		checks.Go(func() error {
			return s.guard.Attempt(g.ID, panicLabel, func() error { return s.awaitShipped(running, g) })
		})
	}
	err := checks.Wait()
	// A request that is cancelled has skipped groups, and has learned nothing about the others.
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return err
}

// awaitShipped is awaitAllShipped for the group g.
func (s *stopper) awaitShipped(ctx context.Context, g *catalog.Group) error {
	request := lastWritesRequest{Group: g.ID, Catalog: s.host.View().Applied}
	began := time.Now()
	for lastHealthy := began; ; {
		reply := s.askLeader(ctx, request)
		if reply.IsShipped || isDeleted(s.host.View(), g.ID) {
			return nil
		}
		request.Index = max(request.Index, reply.Index)

		if reply.Leads && !reply.Failing {
			lastHealthy = time.Now()
		}
		isLate := time.Since(lastHealthy) >= stopWait || time.Since(began) >= lateAfter
		if isLate || syncutil.Sleep(ctx, stopPoll) != nil {
			return refuseStop(g, reply)
		}
	}
}

// askLeader sends request to the group's members, and returns the leader's reply, or zero.
func (s *stopper) askLeader(ctx context.Context, request lastWritesRequest) lastWritesReply {
	ctx, cancel := context.WithTimeout(ctx, stopWait)
	defer cancel()
	g, _ := s.host.View().FindGroup(request.Group)
	for a := range lastWritesService.Each(ctx, s.host, s.reachedMembers(&g), request) {
		if a.Reply.Leads {
			return a.Reply
		}
	}
	return lastWritesReply{}
}

// serveLastWrites answers lastWritesService.
func (s *stopper) serveLastWrites(
	ctx context.Context,
	_ flotilla.NodeID,
	request lastWritesRequest,
) (lastWritesReply, error) {
	id := request.Group
	if !s.confirmLead(ctx, request) {
		return lastWritesReply{}, nil
	}

	reply := lastWritesReply{Leads: true, Index: request.Index}
	if reply.Index == 0 {
		reply.Index = s.lastWriteOf(id)
	}
	if !s.coverage.hasShippedAnyGroup(id, reply.Index) {
		// A snapshot that is under way may be enough.
		if s.host.View().NameOf(id) == "" && !s.uploadJobs.has(id) {
			s.saver.hurried.Store(id, nil)
		}
		s.trigger.shipNow(ctx)
	}
	reply.Failing = s.workErrors.first(workShipping, workKeyspace, workBases, workCatalog, workSnapshots) != ""
	if !s.coverage.hasShippedAnyGroup(id, reply.Index) {
		return reply, nil
	}

	// The next request cannot take over a slow look if the position moves, so wait for it here.
	at, _, _ := s.positions.position(id)
	err := errLookPending
	for tries := 0; err == errLookPending && tries < stopLookTries; tries++ {
		err = s.looks.confirmStored(ctx, at)
	}
	reply.IsShipped = err == nil
	reply.Failing = reply.Failing || (err != nil && err != errLookPending && err != errMissingAtLocation)
	return reply, nil
}

// confirmLead reports whether this node leads the group of request, and has all its acknowledged
// writes, as well as the caller's catalog.
func (s *stopper) confirmLead(ctx context.Context, request lastWritesRequest) bool {
	id := request.Group
	if r, here := s.host.Replica(id); !here || (r.Leader != wire.NoNode && !s.leads(id)) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, stopWait/2)
	defer cancel()
	hasCatalog := func() bool { return s.host.View().Applied >= request.Catalog }
	if !hasCatalog() {
		_, _ = s.host.Admin().Settings(ctx) // That brings the local catalog up to date.
	}
	// The read also makes a group that sleeps elect a leader.
	return hasCatalog() && inside.Group(s.host.Group(id)).CatchUp(ctx) == nil && s.leads(id)
}

// lastWriteOf returns the index that the backup must reach to have the local replica's state.
func (s *stopper) lastWriteOf(id flotilla.GroupID) flotilla.Index {
	if id == wire.MetadataGroup {
		return s.host.View().Applied
	}
	if m := s.keyspaces.Store().Lookup(id); m != nil {
		index, _ := m.Latest()
		return index
	}
	return inside.Group(s.host.Group(id)).LastCommand()
}

// hasShippedAnyGroup is like hasShipped, but also for the groups that are saved as snapshots.
func (c *coverage) hasShippedAnyGroup(id flotilla.GroupID, index flotilla.Index) bool {
	if c.host.View().NameOf(id) != "" {
		return c.hasShipped(id, index)
	}
	series := c.positions.syncSeries()
	if c.audits.of(id).Baseless {
		return false
	}
	if id == wire.MetadataGroup {
		saved := c.saver.lastCatalogOf(series)
		return saved != nil && saved.Applied >= index
	}
	at, known, _ := c.positions.position(id)
	return known && at.Index >= index && !c.forks.isUnverified(id)
}

// refuseStop returns the error that refuses a stop because of the group g. It takes the reason from
// last, which is the latest reply of g's leader, or zero if no leader has replied.
func refuseStop(g *catalog.Group, last lastWritesReply) error {
	what := fmt.Sprint("group ", g.ID)
	if g.Name != "" {
		what = "keyspace " + g.Name
	}
	var why string
	switch {
	case !last.Leads:
		why = fmt.Sprintf("no leader of %s has confirmed the upload of its last writes, which needs a quorum and version 0.11", what)
	case last.Failing:
		why = fmt.Sprintf("uploads fail, and the last writes of %s may be missing", what)
	default:
		why = fmt.Sprintf("the last writes of %s are not uploaded yet", what)
	}
	return &wire.Error{
		Code: wire.CodeUnsafe,
		Detail: "the backup was not stopped: " + why + "; see `flotilla status` and repeat the command, " +
			"or stop anyway with `flotilla backup stop --force`",
	}
}
