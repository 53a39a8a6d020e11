package steward

import (
	"context"
	"slices"
	"sync"
	"time"

	"flotilla/catalog/placement"
	"flotilla/internal/pause"
	"flotilla/internal/record"
	"flotilla/raft/wire"
)

// Scale measures the load of nodes. It is safe for concurrent use.
type Scale interface {
	// TakeWork returns the requests that each group has had at this node since the last call.
	TakeWork() map[wire.GroupID]int64
	// Room returns by how many bytes this node's files may grow, and the sizes of its replicas.
	Room() (room int64, sizes map[wire.GroupID]int64, err error)
	// Ask has Steward.ServeWeighing of a node, which may be this one, answer a request.
	Ask(ctx context.Context, node wire.NodeID, request []byte) ([]byte, error)
	// Relieved is told of the moves that this node has decided on. It must not block.
	Relieved(placement.Relief)
}

// bulletin is the request for a node's placement.Reading. It tells what every node needs to know of the last round: to place new groups,
// and to go on if it becomes the leader of group 0.
type bulletin struct {
	Filling []wire.NodeID
	Shifts  []placement.Shift
}

var weighingCodec record.Codec

// weighing has what a node knows of the cluster's load. Its zero value is ready for use.
type weighing struct {
	mu sync.Mutex
	bulletin
	// load is nil unless this node leads group 0. fresh says that no relief has been planned since it was weighed.
	load  *placement.Load
	fresh bool
	// readAt is when this node last took its work.
	readAt time.Time
	// measuring is held while this node looks at its disk, so that one which hangs costs one goroutine.
	measuring sync.Mutex
}

func (w *weighing) current() bulletin {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.bulletin
}

// observe adds what is known of the load to o.
func (w *weighing) observe(o *Observation) {
	w.mu.Lock()
	defer w.mu.Unlock()
	o.Conditions.Filling, o.Conditions.Shifts, o.Conditions.Load, o.Weighed = w.Filling, w.Shifts, w.load, w.fresh
}

// noteRelief records the shifts of r before its commands are proposed, or a plan in between would undo them.
func (s *Steward) noteRelief(r *placement.Relief) {
	w := &s.weighing
	w.mu.Lock()
	w.Shifts, w.fresh = r.Shifts, false
	w.mu.Unlock()
	if len(r.Commands) > 0 {
		s.cfg.Scale.Relieved(*r)
	}
}

// Filling returns the nodes that shed replicas because their disks may soon be full, as the leader of group 0 has said last.
func (s *Steward) Filling() []wire.NodeID { return s.weighing.current().Filling }

// keepWeighing asks all nodes for their load every WeighEvery, while this node leads group 0.
func (s *Steward) keepWeighing(ctx context.Context) {
	var scales placement.Scales
	w := &s.weighing
	for missed := 0; pause.For(ctx, WeighEvery) == nil; {
		var readings map[wire.NodeID]placement.Reading
		meta, _ := s.cfg.Engine.Replica(wire.MetadataGroup)
		if meta.Leads {
			readings = s.gatherReadings(ctx)
		}
		if missed++; readings != nil {
			missed = 0
		} else if meta.Leads && missed <= maxMissedRounds {
			continue // the last load still restrains plans, and moves nothing
		}
		load, filling := scales.Weigh(readings)
		w.mu.Lock()
		if w.load, w.fresh = load, load != nil; meta.Leads {
			w.Filling = filling
		}
		w.mu.Unlock()
		if load != nil {
			s.Wake()
		}
	}
}

// gatherReadings returns the readings of all nodes that are up, or nil if one is missing. The groups of that node would look idle, and it
// would be given more. A node of version 0.2 or older gives none, so nothing moves for load while such a node runs.
func (s *Steward) gatherReadings(ctx context.Context) map[wire.NodeID]placement.Reading {
	ctx, cancel := context.WithTimeout(ctx, WeighEvery/2)
	defer cancel()
	v, alive := s.cfg.Meta.View(), s.alive()
	var nodes []wire.NodeID
	for _, n := range v.Topology.Nodes {
		if v.Eligible(n) && alive(n.ID) {
			nodes = append(nodes, n.ID)
		}
	}
	request := weighingCodec.Marshal(new(s.weighing.current()))
	answers, errs := make([]placement.Reading, len(nodes)), make([]error, len(nodes))
	var asking sync.WaitGroup
	for i, n := range nodes {
		asking.Go(func() {
			var reply []byte
			if reply, errs[i] = s.cfg.Scale.Ask(ctx, n, request); errs[i] == nil {
				errs[i] = weighingCodec.Unmarshal(reply, &answers[i])
			}
		})
	}
	if asking.Wait(); slices.ContainsFunc(errs, func(err error) bool { return err != nil }) {
		return nil
	}
	readings := map[wire.NodeID]placement.Reading{}
	for i, n := range nodes {
		readings[n] = answers[i]
	}
	return readings
}

// ServeWeighing answers the leader of group 0 with this node's load.
func (s *Steward) ServeWeighing(_ context.Context, from wire.NodeID, request []byte) ([]byte, error) {
	var news bulletin
	if err := weighingCodec.Unmarshal(request, &news); err != nil {
		return nil, &wire.Error{Code: wire.CodeBadRequest, Cause: err}
	}
	w, work := &s.weighing, s.cfg.Scale.TakeWork()
	w.mu.Lock()
	if from != s.cfg.Self {
		w.bulletin = news
	}
	// If two leaders ask one after the other, a few requests must not look like a high rate.
	elapsed := max(time.Since(w.readAt), WeighEvery/2)
	w.readAt = time.Now()
	w.mu.Unlock()
	for id, requests := range work {
		work[id] = int64(float64(requests) / elapsed.Minutes())
	}
	if !w.measuring.TryLock() {
		return nil, &wire.Error{Code: wire.CodeStorage, Detail: "the last look at the disk has not ended"}
	}
	defer w.measuring.Unlock()
	room, sizes, err := s.cfg.Scale.Room()
	if err != nil {
		return nil, &wire.Error{Code: wire.CodeStorage, Cause: err}
	}
	return weighingCodec.Marshal(new(placement.NewReading(room, work, sizes))), nil
}
