package flotilla

import (
	"context"

	"flotilla/catalog/placement"
)

// loadService names the call with which the leader of group 0 asks a node for its load. Its handler
// is steward.Steward.ServeWeighing.
const loadService = "flotilla.weigh"

// hostGauge implements steward.Gauge. It measures this node's load, which consists of requests and
// of disk space. The leader of group 0 collects the loads of all nodes, and moves replicas and
// leaderships if they are uneven.
type hostGauge struct{ *Host }

// TakeWork returns how many requests each group has had at this node since the last call.
func (h hostGauge) TakeWork() map[GroupID]int64 { return h.engine.TakeWork() }

// Room returns by how many bytes this node's files may still grow, and the size of each replica. A
// keyspace's machine reports its own size. For any other group except group 0, the size is that of
// its newest snapshot.
func (h hostGauge) Room() (freeBytes int64, sizes map[GroupID]int64, err error) {
	freeBytes, sizes, err = h.keyspaces.Room()
	if err != nil {
		return 0, nil, err
	}
	// A machine with StateSize may have no snapshot file, but only a reference.
	for key := range h.sizedGroups.Range {
		id := key.(GroupID)
		if _, source := h.snapshotStore.Referred(id); source != nil {
			sizes[id] = source.Size()
		}
	}
	for _, id := range h.snapshotFiles.Groups() {
		if _, known := sizes[id]; !known && id != 0 {
			_, sizes[id], _ = h.snapshotStore.Newest(id)
		}
	}
	return freeBytes, sizes, nil
}

// Ask sends an encoded request for the load to the given node, and returns that node's reply.
func (h hostGauge) Ask(ctx context.Context, node NodeID, request []byte) ([]byte, error) {
	return h.Call(ctx, node, loadService, request)
}

// Relieved logs the moves that this node has proposed in order to balance the load. r counts them
// by their reason.
func (h hostGauge) Relieved(r placement.Relief) {
	h.log.Info("moving replicas and leaders to balance the load",
		"replicas_for_room", r.ForRoom, "replicas_for_work", r.ForWork,
		"replicas_for_bytes", r.ForBytes, "leaders_for_work", r.Leaders)
}
