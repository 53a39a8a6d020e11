package flotilla

import (
	"context"

	"flotilla/catalog/placement"
)

// loadService reports a node's load to the leader of group 0. Its handler is
// steward.Steward.ServeWeighing.
const loadService = "flotilla.weigh"

// hostGauge implements steward.Gauge: it measures this node's load, for rebalancing.
type hostGauge struct{ *Host }

func (h hostGauge) TakeWork() map[GroupID]int64 { return h.engine.TakeWork() }

// Room returns the free space and the replicas' sizes: a keyspace's from its machine, and any
// other's from its newest snapshot.
func (h hostGauge) Room() (freeBytes int64, sizes map[GroupID]int64, err error) {
	freeBytes, sizes, err = h.keyspaces.Room()
	if err != nil {
		return 0, nil, err
	}
	for _, id := range h.snapshotFiles.Groups() {
		if _, known := sizes[id]; !known && id != 0 {
			_, sizes[id], _ = h.snapshotStore.Newest(id)
		}
	}
	return freeBytes, sizes, nil
}

func (h hostGauge) Ask(ctx context.Context, node NodeID, request []byte) ([]byte, error) {
	return h.Call(ctx, node, loadService, request)
}

func (h hostGauge) Relieved(r placement.Relief) {
	h.log.Info("moving replicas and leaders to balance the load",
		"replicas_for_room", r.ForRoom, "replicas_for_work", r.ForWork,
		"replicas_for_bytes", r.ForBytes, "leaders_for_work", r.Leaders)
}
