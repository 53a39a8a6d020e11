package flotilla

import (
	"context"

	"flotilla/catalog/placement"
)

// loadService is answered by steward.Steward.ServeWeighing.
const loadService = "flotilla.weigh"

// hostGauge implements steward.Gauge.
type hostGauge struct{ *Host }

func (h hostGauge) TakeWork() map[GroupID]int64 { return h.engine.TakeWork() }

// Room takes the size of a keyspace from its machine, and that of any other group from its newest snapshot.
func (h hostGauge) Room() (freeBytes int64, sizes map[GroupID]int64, err error) {
	freeBytes, sizes, err = h.keyspaces.Room()
	if err != nil {
		return 0, nil, err
	}
	for _, id := range h.snapshots.Groups() {
		if _, known := sizes[id]; !known && id != 0 {
			_, sizes[id], _ = h.shelf.Newest(id)
		}
	}
	return freeBytes, sizes, nil
}

func (h hostGauge) Ask(ctx context.Context, node NodeID, request []byte) ([]byte, error) {
	return h.Call(ctx, node, loadService, request)
}

func (h hostGauge) Relieved(r placement.Relief) {
	h.log.Info("replicas and leaders move to relieve nodes", "replicas_for_room", r.ForRoom, "replicas_for_work", r.ForWork,
		"replicas_for_bytes", r.ForBytes, "leaders_for_work", r.Leaders)
}
