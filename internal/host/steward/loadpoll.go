package steward

import (
	"context"
	"sync"
	"time"

	"flotilla/catalog"
	"flotilla/catalog/placement"
	"flotilla/internal/format/record"
	"flotilla/internal/util/ticks"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
)

// Gauge measures the load of this node, and asks other nodes for theirs. A Gauge is safe for
// concurrent use.
//
// The steward uses it to rebalance the cluster by load, in rounds:
//  1. Every WeighEvery, the leader of group 0 asks each node for a reading: its free disk space,
//     and the request rate and size of each of its replicas.
//  2. The leader combines the readings of recent rounds into the cluster's load, and notes the
//     nodes that are low on disk space.
//  3. If the load is uneven, the leader proposes moves of replicas and leaderships (a Relief).
//  4. The leader tells all nodes the results: with the next request for a reading, and immediately
//     after moves.
type Gauge interface {
	// TakeWork returns the number of requests that each group has had at this node since the
	// last call.
	TakeWork() map[wire.GroupID]int64
	// Room returns the free space (by how many bytes this node's files may grow), and the sizes of
	// its replicas.
	Room() (freeBytes int64, sizes map[wire.GroupID]int64, err error)
	// Ask sends request to the Steward.ServeWeighing of a node, which may be this one, and returns
	// the reply.
	Ask(ctx context.Context, node wire.NodeID, request []byte) ([]byte, error)
	// Relieved is called with the rebalancing moves that this node has proposed, to report them. It
	// must not block.
	Relieved(placement.Relief)
}

// loadRequest asks a node for its placement.Reading. It also carries the results of the last round
// of rebalancing. Every node needs those to place new groups, and to carry on if it becomes the
// leader of group 0.
type loadRequest struct {
	// Tight are the nodes that are low on disk space.
	Tight []wire.NodeID
	// Shifts say how many replicas and leaderships each node has gained or lost through
	// rebalancing. Ordinary placement gives all nodes equal numbers of both. It must take the
	// shifts into account, or it would undo the rebalancing.
	Shifts []placement.Shift
	// UpdateOnly says that the request only passes on those results, and wants no reading.
	UpdateOnly bool
}

var loadCodec record.Codec

// loadService encodes a loadRequest and its reply, which is a reading unless the request is
// UpdateOnly. The service has no name here, because the Gauge delivers the request: Gauge.Ask leads
// to ServeWeighing at the other node.
var loadService = peerrpc.NewService(
	"",
	peerrpc.Record[loadRequest](&loadCodec),
	peerrpc.Optional(peerrpc.Record[placement.Reading](&loadCodec)),
)

// loadState has what a node knows of the cluster's load. The embedded loadRequest holds the results
// of the last round.
type loadState struct {
	mu sync.Mutex
	loadRequest
	// load is the cluster's load, and is nil unless this node leads group 0. loadIsNew is true
	// until the steward has decided whether load calls for moves.
	load      *placement.Load
	loadIsNew bool
	// readAt is when this node last read its request counters. filling says whether its disk then
	// had too little space for the size of its replicas.
	readAt  time.Time
	filling bool
	// measuring is held while this node measures its disk, so that a disk which hangs blocks only
	// one goroutine.
	measuring sync.Mutex
}

func (state *loadState) lastResults() loadRequest {
	state.mu.Lock()
	defer state.mu.Unlock()
	return state.loadRequest
}

// withLock calls do with the lock held.
func (state *loadState) withLock(do func()) {
	state.mu.Lock()
	defer state.mu.Unlock()
	do()
}

// observe adds what is known of the load to o, from which the steward decides what to do.
func (state *loadState) observe(o *Observation) {
	state.mu.Lock()
	defer state.mu.Unlock()
	o.Conditions.Tight = state.Tight
	o.Conditions.Shifts = state.Shifts
	o.Conditions.Load = state.load
	o.Weighed = state.loadIsNew
}

// Filling reports whether this node's disk had too little space for the size of its replicas at the
// last reading.
func (s *Steward) Filling() bool {
	s.loadState.mu.Lock()
	defer s.loadState.mu.Unlock()
	return s.loadState.filling
}

// rebalance proposes one round of rebalancing moves, and sends all nodes the shifts that result
// from them (placement.Shift). All planning of placements runs as a task with the same key
// (PlanKey), and only one such task runs at a time. rebalance is such a task too, so no other plan
// can see the moves without their shifts.
func (s *Steward) rebalance(ctx context.Context, a Relieve) error {
	err := s.placeAll(ctx, a.PlaceAll)
	if err == nil {
		s.cfg.Gauge.Relieved(*a.Relief)
	}
	s.loadState.withLock(func() { s.loadState.Shifts = a.Relief.Shifts(s.cfg.Meta.View()) })
	update := s.loadState.lastResults()
	update.UpdateOnly = true
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Silence)
	defer cancel()
	s.askAll(ctx, update) // a node that misses this hears it in the next round
	return err
}

// pollLoad asks all nodes for their load every WeighEvery, while this node leads group 0.
func (s *Steward) pollLoad(ctx context.Context) {
	var aggregator placement.Scales
	state := &s.loadState
	for ticks.Sleep(ctx, WeighEvery) == nil {
		if meta, _ := s.cfg.Engine.Replica(wire.MetadataGroup); !meta.Leads {
			aggregator = placement.Scales{}
			state.withLock(func() { state.load, state.loadIsNew = nil, false })
			continue
		}
		// Weigh combines the readings of this round with those of earlier rounds. The load is nil
		// if no group has a weight and no node is low on space.
		load, lowOnSpace := aggregator.Weigh(s.gatherReadings(ctx))
		state.withLock(func() {
			state.load = load
			state.loadIsNew = load != nil
			state.Tight = lowOnSpace
		})
		if load != nil {
			s.Wake()
		}
	}
}

// gatherReadings returns the readings of the nodes that are up, and whether all of them gave one.
func (s *Steward) gatherReadings(ctx context.Context) (readings map[wire.NodeID]placement.Reading, complete bool) {
	// Give up on silent nodes well before the next round.
	ctx, cancel := context.WithTimeout(ctx, WeighEvery/2)
	defer cancel()
	replies, asked := s.askAll(ctx, s.loadState.lastResults())
	readings = map[wire.NodeID]placement.Reading{}
	for n, reply := range replies {
		if reply != nil {
			readings[n] = *reply
		}
	}
	return readings, len(readings) == asked
}

// askAll sends update to the nodes that are up, and returns the replies that come before ctx ends.
func (s *Steward) askAll(
	ctx context.Context,
	update loadRequest,
) (replies map[wire.NodeID]*placement.Reading, asked int) {
	var up []wire.NodeID
	alive := s.alive()
	for _, n := range s.cfg.Meta.View().Topology.Nodes {
		if n.State != catalog.NodeRemoved && alive(n.ID) {
			up = append(up, n.ID)
		}
	}
	return loadService.Gather(ctx, gaugeCaller{s}, up, update), len(up)
}

// gaugeCaller is Gauge.Ask as a peerrpc.Caller. It asks in another goroutine, so that a call
// returns when its context ends. Otherwise a call to this node itself would block while its
// disk hangs.
type gaugeCaller struct{ s *Steward }

func (c gaugeCaller) Call(ctx context.Context, to wire.NodeID, _ string, request []byte) ([]byte, error) {
	answer := make(chan peerrpc.Answer[[]byte], 1)
	c.s.tasks.Go(func() {
		reply, err := c.s.cfg.Gauge.Ask(ctx, to, request)
		answer <- peerrpc.Answer[[]byte]{Reply: reply, Err: err}
	})
	select {
	case a := <-answer:
		return a.Reply, a.Err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// ServeWeighing answers a loadRequest from the leader of group 0 with this node's reading.
func (s *Steward) ServeWeighing(_ context.Context, from wire.NodeID, request []byte) ([]byte, error) {
	update, err := loadService.Request.Decode(request)
	if err != nil {
		return nil, &wire.Error{Code: wire.CodeBadRequest, Cause: err}
	}

	state := &s.loadState
	// Adopt the leader's results. The leader also asks itself, but adopts nothing then, because its
	// state may have become newer than its request.
	if from != s.cfg.Self {
		state.withLock(func() { state.Tight, state.Shifts = update.Tight, update.Shifts })
	}
	if update.UpdateOnly {
		return nil, nil
	}
	if !state.measuring.TryLock() {
		return nil, &wire.Error{Code: wire.CodeStorage, Detail: "the last disk check has not finished"}
	}
	defer state.measuring.Unlock()

	work := s.takeRequestRates()
	freeBytes, sizes, err := s.cfg.Gauge.Room()
	if err != nil {
		return nil, &wire.Error{Code: wire.CodeStorage, Cause: err}
	}
	reading := placement.NewReading(freeBytes, work, sizes)
	state.withLock(func() { state.filling = reading.Filling() })
	return loadService.Reply.Encode(&reading), nil
}

// takeRequestRates returns the rate of requests of each group at this node since the last call, in
// requests a minute.
func (s *Steward) takeRequestRates() map[wire.GroupID]int64 {
	work := s.cfg.Gauge.TakeWork()
	state := &s.loadState
	state.mu.Lock()
	defer state.mu.Unlock()
	// If two leaders ask in quick succession, a few requests must not look like a high rate. So
	// count at least half of the usual interval.
	elapsed := max(time.Since(state.readAt), WeighEvery/2)
	state.readAt = time.Now()
	for id, requests := range work {
		work[id] = int64(float64(requests) / elapsed.Minutes())
	}
	return work
}
