// Package catalogsync keeps the catalogs of nodes in sync while they have no leader of group 0
// (internal/host/DESIGN.md#serving-without-group-0).
//
// The catalog is the state of group 0, and normally that group's leader brings every node up to
// date. Without a leader, a node that has missed a change, such as a revocation or a new epoch,
// would never learn of it. So the nodes help each other:
//
//  1. A node calls a peer, and each tells the other how far it has applied group 0 (a report).
//  2. If the caller is ahead and the peer knows no leader, the peer's reply asks for a snapshot.
//  3. The caller makes a snapshot of group 0 and sends it. A snapshot holds only what was
//     committed, so any replica may send it, not only a leader.
//
// The node that is ahead must make the call, because nodes refuse the calls of a node whose epoch
// is behind (the epoch fence). So a node calls each peer that it does not know to be in sync, and
// all its peers while it knows no leader. An idle, healthy cluster makes no calls.
package catalogsync

import (
	"context"
	"log/slog"
	"maps"
	"sync"
	"time"

	"flotilla/internal/format/record"
	"flotilla/internal/util/stall"
	"flotilla/internal/util/ticks"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// These times are in election timeouts. Nodes call each other once per election timeout.
const (
	// freshElections is how long a peer's report is taken to be current, and how long a call
	// may take.
	freshElections = 3
	// awaitSnapshotElections is for how long a node awaits the snapshot of one peer before it asks
	// another.
	awaitSnapshotElections = 3
	// sendElections is how long making a snapshot may take, and how long its transfer may make no
	// progress.
	sendElections = 60
)

// Engine is the part of multiraft.Engine that a Syncer uses.
type Engine interface {
	GroupStatus(wire.GroupID) (multiraft.GroupStatus, bool)
	Totals() multiraft.Totals
	DiskErr() error
	Watch(wire.GroupID) (*multiraft.Watcher, error)
	MakeSnapshot(context.Context, wire.GroupID) (wire.Snapshot, error)
}

// Config configures a Syncer. All fields are required.
type Config struct {
	Self            wire.NodeID
	ElectionTimeout time.Duration
	Engine          Engine
	Courier         multiraft.Courier
	Calls           peerrpc.Caller
	// Peers returns the nodes that are connected.
	Peers func() map[wire.NodeID]wire.Generation
	Log   *slog.Logger
}

// report is what two nodes send each other, in the request and in the reply.
type report struct {
	// Applied is how far the node has applied group 0. CanSend says that it expects to be able to
	// send a snapshot of that.
	Applied wire.Index
	CanSend bool
	// Leads says that the node is the leader of at least one group, of any id.
	Leads bool
	// Wants, in a reply, asks the caller for a snapshot.
	Wants bool
}

var (
	reportCodec   = peerrpc.Record[report](new(record.Codec))
	reportService = peerrpc.NewService("flotilla.catalog", reportCodec, reportCodec)
)

// lastReport is a peer's last report.
type lastReport struct {
	report
	at time.Time
}

// Syncer keeps one node's catalog in sync with those of its peers. Its methods are safe for
// concurrent use.
type Syncer struct {
	cfg Config

	mu         sync.Mutex
	lastReport map[wire.NodeID]lastReport
	sending    map[wire.NodeID]bool
	asked      time.Time // when a peer was last asked for a snapshot
	failed     time.Time // when MakeSnapshot last failed here
}

// New returns a Syncer that answers its peers at server.
func New(cfg Config, server peerrpc.Server) *Syncer {
	s := &Syncer{
		cfg:        cfg,
		lastReport: map[wire.NodeID]lastReport{},
		sending:    map[wire.NodeID]bool{},
	}
	reportService.Serve(server, s.handleReport)
	appliedService.Serve(server, s.awaitApplied)
	return s
}

// Run calls the peers and sends them snapshots until ctx ends.
func (s *Syncer) Run(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	for ticks.Sleep(ctx, s.cfg.ElectionTimeout) == nil {
		for _, peer := range s.peersToCall() {
			running.Go(func() { s.call(ctx, peer) })
		}
	}
}

// group0Status returns the status of this node's replica of group 0.
func (s *Syncer) group0Status() multiraft.GroupStatus {
	status, _ := s.cfg.Engine.GroupStatus(wire.MetadataGroup)
	return status
}

// withinElections reports whether t is less than that many election timeouts ago.
func (s *Syncer) withinElections(elections time.Duration, t time.Time) bool {
	return time.Since(t) < elections*s.cfg.ElectionTimeout
}

// peersToCall returns the peers to call now. It also forgets the reports of peers that are not
// connected. A peer without a report counts as having applied nothing.
func (s *Syncer) peersToCall() (due []wire.NodeID) {
	peers, own := s.cfg.Peers(), s.group0Status()
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.lastReport, func(id wire.NodeID, _ lastReport) bool {
		_, connected := peers[id]
		return !connected
	})
	for id := range peers {
		if own.Leader == wire.NoNode || s.lastReport[id].Applied < own.Applied {
			due = append(due, id)
		}
	}
	return due
}

// canStoreSnapshot reports whether the replica of group 0 can store a snapshot, its own or
// a peer's.
func (s *Syncer) canStoreSnapshot() bool {
	return s.group0Status().Err == nil && s.cfg.Engine.DiskErr() == nil
}

func (s *Syncer) report() report {
	s.mu.Lock()
	defer s.mu.Unlock()
	return report{
		Applied: s.group0Status().Applied,
		// After a snapshot has failed here, offer none for a while.
		CanSend: s.canStoreSnapshot() && !s.withinElections(sendElections, s.failed),
		Leads:   s.cfg.Engine.Totals().Led > 0,
	}
}

// handleReport answers a peer's report with this node's own. It asks for a snapshot if the peer is
// ahead and this node knows no leader, but not while it awaits one from an earlier request.
func (s *Syncer) handleReport(_ context.Context, from wire.NodeID, theirs report) (report, error) {
	own := s.report()
	peerAhead := theirs.CanSend && theirs.Applied > own.Applied
	needsSnapshot := peerAhead && s.group0Status().Leader == wire.NoNode && s.canStoreSnapshot()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastReport[from] = lastReport{theirs, time.Now()}
	if needsSnapshot && !s.withinElections(awaitSnapshotElections, s.asked) {
		own.Wants = true
		s.asked = time.Now()
	}
	return own, nil
}

// call exchanges reports with peer, and sends it a snapshot if it asks for one.
func (s *Syncer) call(ctx context.Context, peer wire.NodeID) {
	callCtx, cancel := context.WithTimeout(ctx, freshElections*s.cfg.ElectionTimeout)
	defer cancel()
	theirs, err := reportService.Call(callCtx, s.cfg.Calls, peer, s.report())
	if err != nil || !s.recordReply(peer, theirs) {
		return
	}
	// CodeNotApplied is no failure: the peer has found the missing entries in its own log.
	if err := s.send(ctx, peer); err != nil && ctx.Err() == nil && wire.CodeOf(err) != wire.CodeNotApplied {
		s.cfg.Log.Warn("the catalog could not be sent to a peer that knows no leader of group 0",
			"peer", peer, "error", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.sending, peer)
}

// recordReply records a peer's reply, and reports whether a snapshot is to be sent: the peer wants
// one, and none is on its way. If so, it marks the peer in s.sending, and the caller must remove
// that mark.
func (s *Syncer) recordReply(peer wire.NodeID, theirs report) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastReport[peer] = lastReport{theirs, time.Now()}
	if !theirs.Wants || s.sending[peer] {
		return false
	}
	s.sending[peer] = true
	return true
}

func (s *Syncer) send(ctx context.Context, to wire.NodeID) error {
	ctx, watch := stall.Begin(ctx, sendElections*s.cfg.ElectionTimeout)
	defer watch.End()
	snapshot, err := s.cfg.Engine.MakeSnapshot(ctx, wire.MetadataGroup)
	if err != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.failed = time.Now()
		return err
	}

	// The message must carry a term that is no lower than the one in which the snapshot's last
	// entry was committed. The replica's term is such a term, because it is read after the snapshot
	// was made.
	m := wire.Message{
		Type: wire.MsgSnapshot, Group: wire.MetadataGroup, From: s.cfg.Self, To: to,
		Term: max(s.group0Status().Term, snapshot.Term), Index: snapshot.Index, LogTerm: snapshot.Term,
	}
	// Mark the snapshot as coming from a node that need not be the leader.
	m.SetRelayed()
	done := make(chan error, 1)
	s.cfg.Courier.Send(ctx, m, snapshot.Index, watch.Moved, func(err error) { done <- err })
	return <-done
}
