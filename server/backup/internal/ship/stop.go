package ship

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/property"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/inside"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/timeline"
)

const (
	// A stop waits up to LateAfter for a group. It gives up sooner if the group is without a
	// leader, or its uploads fail, for stopWait. stopPoll is the pause between two requests to a
	// leader.
	stopWait = 5 * time.Second
	stopPoll = 100 * time.Millisecond
	// stopConcurrency is how many groups a stop checks at a time.
	stopConcurrency = 64
	// stopLookTries is how often a leader waits local.ShipNowTimeout for its look at the bucket
	// (step 3 at stopper) before it replies.
	stopLookTries = 3
)

// lastWritesService asks a group's leader to upload the group's writes up to an index.
var lastWritesService = peerrpc.NewService(
	"backup.lastwrites",
	peerrpc.Record[LastWritesRequest](&local.Codec),
	peerrpc.Record[lastWritesReply](&local.Codec),
)

// LastWritesRequest is the request of lastWritesService.
type LastWritesRequest struct {
	Group flotilla.GroupID
	// Index is 0 in the first request, and then the index in the first reply. A busy group is
	// always ahead of its backup, so the goal must not move.
	Index flotilla.Index
	// Catalog is the caller's index of group 0. A leader with an older catalog might answer for an
	// earlier location of the backup, or not know that a restored keyspace is in use.
	Catalog flotilla.Index
}

// lastWritesReply is zero unless the node leads the group, reaches a quorum, and knows the caller's
// catalog.
type lastWritesReply struct {
	Leads bool
	// Index repeats the request's. If that is 0, it covers all writes acknowledged before the call.
	Index flotilla.Index
	// IsShipped says that the backup reaches Index, and Failing that the node's uploads fail.
	IsShipped, Failing bool
}

// stopper ends the backup. An operator who stops the backup may tear the cluster down next. So a
// stop first makes sure that the backup contains all writes from before the request:
//
//  1. The node that got the request asks all nodes to upload at once (stopAfter).
//  2. It polls the leader of every group (awaitAllShipped).
//  3. Each leader uploads what is left. It then takes a look, which means that it lists the bucket
//     to confirm that the writes are really there (ServeLastWrites, and lastlook.go).
//  4. Once all leaders confirmed, the node clears the backup's settings in the catalog.
//
// ForceStop skips steps 2 and 3.
type stopper struct {
	*local.Node
	positions  *progress.Positions
	heartbeats *timeline.Heartbeats
	coverage   *coverage
	uploadJobs *uploadJobs
	looks      *lastLooks
	saver      *snapshotSaver
	trigger    *roundTrigger
}

// Stop ends the backup once it contains every write that was acknowledged before the call. If that
// is not confirmed in time, it fails with CodeUnsafe and the backup continues.
func (s *stopper) Stop(ctx context.Context) error {
	return s.stopAfter(ctx, s.awaitAllShipped)
}

// ForceStop ends the backup even if acknowledged writes are missing from it. The nodes first upload
// what they can within a second.
func (s *stopper) ForceStop(ctx context.Context) error {
	return s.stopAfter(ctx, func(context.Context) error { return nil })
}

// stopAfter asks all nodes for a last round, and ends the backup if check then passes.
func (s *stopper) stopAfter(ctx context.Context, check func(context.Context) error) error {
	var noBackup catalog.Backup // The zero settings turn the backup off.
	present, err := settingsBefore(ctx, s.Node, s.heartbeats, noBackup)
	if err != nil {
		return err
	}
	if present.IsZero() {
		// There is no backup to end. But a restore of the cluster may have left the backup's
		// settings out, and marked them as missing. Clear that mark, since the operator wants
		// no backup.
		return inside.Admin(s.Host).SettleMissing(ctx, "", property.Backup)
	}

	soon, cancel := context.WithTimeout(ctx, local.ShipNowTimeout)
	defer cancel()
	shipNowService.Gather(soon, s.Host, s.Host.Reached(), peerrpc.None{})
	if err := check(ctx); err != nil {
		return err
	}
	return inside.Admin(s.Host).SetBackup(ctx, noBackup)
}

// awaitAllShipped waits until the backup contains every write that was acknowledged before the
// call. It fails with CodeUnsafe at the first group for which that is not confirmed in time.
func (s *stopper) awaitAllShipped(ctx context.Context) error {
	checks, running := errgroup.WithContext(ctx)
	checks.SetLimit(stopConcurrency)
	for g := range s.Host.View().Live() {
		// No client can have written to the successor of an unfinished restore.
		if g.Stage().AwaitsName() || running.Err() != nil {
			continue
		}
		checks.Go(func() error {
			return s.Guard.RunUnlessSuspended(g.ID, local.PanicLabel, func() error { return s.awaitShipped(running, g) })
		})
	}
	err := checks.Wait()
	// A cancelled request skipped some groups, and learned nothing about the others.
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return err
}

// awaitShipped is awaitAllShipped for the group g.
func (s *stopper) awaitShipped(ctx context.Context, g *catalog.Group) error {
	request := LastWritesRequest{Group: g.ID, Catalog: s.Host.View().Applied}
	began := time.Now()
	for lastHealthy := began; ; {
		reply := s.askLeader(ctx, request)
		if reply.IsShipped || contents.IsDeleted(s.Host.View(), g.ID) {
			return nil
		}
		request.Index = max(request.Index, reply.Index)

		if reply.Leads && !reply.Failing {
			lastHealthy = time.Now()
		}
		isLate := time.Since(lastHealthy) >= stopWait || time.Since(began) >= LateAfter
		if isLate || syncutil.Sleep(ctx, stopPoll) != nil {
			return refuseStop(g, reply)
		}
	}
}

// askLeader sends request to the group's members, and returns the leader's reply, or zero.
func (s *stopper) askLeader(ctx context.Context, request LastWritesRequest) lastWritesReply {
	ctx, cancel := context.WithTimeout(ctx, stopWait)
	defer cancel()
	g, _ := s.Host.View().FindGroup(request.Group)
	for a := range lastWritesService.Each(ctx, s.Host, s.ReachedMembers(&g), request) {
		if a.Reply.Leads {
			return a.Reply
		}
	}
	return lastWritesReply{}
}

// ServeLastWrites answers lastWritesService. It is the leader's part of a stop (step 3).
func (s *stopper) ServeLastWrites(
	ctx context.Context,
	_ flotilla.NodeID,
	request LastWritesRequest,
) (lastWritesReply, error) {
	id := request.Group
	if !s.confirmLead(ctx, request) {
		return lastWritesReply{}, nil
	}

	reply := lastWritesReply{Leads: true, Index: request.Index}
	if reply.Index == 0 {
		reply.Index = s.lastWriteOf(id)
	}
	if !s.coverage.isGroupShipped(id, reply.Index) {
		// Any group but a keyspace needs a new snapshot, unless one is under way that may be
		// enough.
		isKeyspace := s.Host.View().NameOf(id) != ""
		if !isKeyspace && !s.uploadJobs.isRunning(id) {
			s.saver.hurry(id)
		}
		s.trigger.shipNow(ctx)
	}
	reply.Failing = s.WorkErrors.First(
		local.WorkShipping, local.WorkKeyspace, local.WorkBases, local.WorkCatalog, local.WorkSnapshots,
	) != ""
	if !s.coverage.isGroupShipped(id, reply.Index) {
		return reply, nil
	}

	// Wait here for a slow look. A look confirms one position, so the next request could not use
	// its result if the position moved meanwhile.
	at, _, _ := s.positions.Position(id)
	err := errLookPending
	for tries := 0; err == errLookPending && tries < stopLookTries; tries++ {
		err = s.looks.confirmStored(ctx, at)
	}
	reply.IsShipped = err == nil
	reply.Failing = reply.Failing || isLookFailure(err)
	return reply, nil
}

// confirmLead reports whether this node leads the group of request, has applied all its
// acknowledged writes, and knows the caller's catalog.
func (s *stopper) confirmLead(ctx context.Context, request LastWritesRequest) bool {
	id := request.Group
	if r, here := s.Host.Replica(id); !here || (r.Leader != wire.NoNode && !s.Leads(id)) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, stopWait/2)
	defer cancel()
	hasCatalog := func() bool { return s.Host.View().Applied >= request.Catalog }
	if !hasCatalog() {
		_ = inside.CatchUp(ctx, s.Host, catalogsync.ModeOf(ctx))
	}
	// The read also makes a group that sleeps elect a leader.
	return hasCatalog() && inside.Group(s.Host.Group(id)).CatchUp(ctx) == nil && s.Leads(id)
}

// lastWriteOf returns the index that the backup must reach to contain the local replica's state.
func (s *stopper) lastWriteOf(id flotilla.GroupID) flotilla.Index {
	if id == wire.MetadataGroup {
		return s.Host.View().Applied
	}
	if m := s.Keyspaces.Store().Lookup(id); m != nil {
		index, _ := m.Latest()
		return index
	}
	return inside.Group(s.Host.Group(id)).LastCommand()
}

// refuseStop returns the error that refuses a stop because of the group g. last is the latest reply
// of g's leader, or zero if no leader replied.
func refuseStop(g *catalog.Group, last lastWritesReply) error {
	what := fmt.Sprint("group ", g.ID)
	if g.Name != "" {
		what = "keyspace " + g.Name
	}
	var why string
	switch {
	case !last.Leads:
		why = fmt.Sprintf("no leader of %s has confirmed the upload of its last writes, "+
			"which needs a quorum and version 0.11", what)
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
