package multiraft

import (
	"testing"
	"testing/synctest"
	"time"

	"flotilla/raft/wire"
)

func TestNodesTickTogetherExceptAroundElections(t *testing.T) {
	for _, scenario := range []string{"silence while asleep", "silence while awake", "goodbye"} {
		t.Run(scenario, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				group := wire.GroupID(1)
				if scenario == "silence while awake" {
					group = wire.MetadataGroup // It never sleeps, and needs no beacons.
				}
				c := newCluster(t, 3, group)
				for id := range wire.NodeID(3) {
					c.start(id + 1)
					// nodes that start at the same instant would tick together anyway
					time.Sleep(7 * time.Millisecond)
				}

				cfg := c.leader(group).engine.cfg
				a, b := c.nodes[cfg.Self%3+1].engine, c.nodes[(cfg.Self+1)%3+1].engine
				want := func(together bool, when string) {
					t.Helper()
					<-*a.nextTick.Load()
					first := time.Now()
					<-*b.nextTick.Load()
					if gap := time.Since(first) % cfg.Heartbeat; together != (gap == 0) {
						t.Errorf("%s, the followers tick %v apart", when, gap)
					}
				}
				time.Sleep(10 * cfg.ElectionTimeout)
				want(true, "while idle")
				c.net.isolate(cfg.Self, true)
				if scenario == "goodbye" {
					a.HandlePeer(cfg.Self, wire.PeerGoodbye)
					b.HandlePeer(cfg.Self, wire.PeerGoodbye)
				} else {
					time.Sleep(cfg.ElectionTimeout / 2)
				}
				want(false, "before the election")
				time.Sleep(10 * cfg.ElectionTimeout)
				want(true, "after the election")
			})
		})
	}
}
