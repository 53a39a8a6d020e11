//go:build integration

package library_test

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"flotilla"
	"flotilla/internal/host/steward"
	"flotilla/internal/testutil/testenv"
)

// preferred returns the preferred leader of each data group.
func preferred(h *flotilla.Host) map[flotilla.GroupID]flotilla.NodeID {
	leaders := map[flotilla.GroupID]flotilla.NodeID{}
	for g := range h.View().Live() {
		if g.ID > 0 {
			leaders[g.ID] = g.Leader
		}
	}
	return leaders
}

// The busy groups begin on one leader. They spread out and stay so, also under the next leader of
// group 0, and the others sleep on.
func TestBusyGroupsSpreadOut(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) {
			cfg.Groups = 9
			cfg.Heartbeat = 500 * time.Millisecond
			cfg.ElectionTimeout = 2 * time.Second
		}
		c.openAll()
		sleepFor(t, 10*time.Second)
		h, first := c.hosts[1], preferred(c.hosts[1])
		reading, stop := context.WithCancel(t.Context())
		var readers sync.WaitGroup
		defer readers.Wait()
		defer stop()

		for id, leader := range first {
			readers.Go(func() {
				for ; reading.Err() == nil; sleepFor(t, time.Second) {
					var err error
					if leader == 1 { // its size makes this command count as 21
						_, err = h.Group(id).ProposeWait(t.Context(), bytes.Repeat([]byte("0"), 160<<10))
					}
					// these wake no group, and so must move none
					for i := 0; leader == 2 && i < 30; i++ {
						_, failed := c.hosts[3].Group(id).QueryStale(t.Context(), nil)
						err = errors.Join(err, failed)
					}
					testenv.NoError(t, err)
				}
			})
		}

		sleepFor(t, 5*steward.WeighEvery)
		even, busy := preferred(h), []flotilla.NodeID{}
		for id, leader := range even {
			r, _ := h.Replica(id)
			if first[id] == 1 {
				busy = append(busy, r.Leader)
			} else if leader != first[id] || !r.Asleep {
				t.Errorf("group %d has no load; it is led by node %d, not %d, and sleeps: %v",
					id, leader, first[id], r.Asleep)
			}
		}

		slices.Sort(busy)
		if !slices.Equal(busy, []flotilla.NodeID{1, 2, 3}) {
			t.Errorf("the busy groups are led by %v", busy)
		}

		meta, _ := h.Replica(0)
		check(t, h.Admin().TransferLeader(t.Context(), 0, meta.Leader%3+1))
		sleepFor(t, steward.WeighEvery)
		if !maps.Equal(preferred(h), even) {
			t.Errorf("the next leader of group 0 has turned %v into %v", even, preferred(h))
		}
	})
}
