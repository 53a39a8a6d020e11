//go:build integration

package etcd_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/server/etcd/etcdtest"
)

// One of the two nodes has no replica, so its slices come from the other.
func TestLargeRevisionReachesEachWatchOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 2, Host: func(cfg *flotilla.Config) { cfg.Replication = 1 }})
		for node := range flotilla.NodeID(2) {
			w, value := newWatchClient(t, c, node+1), strings.Repeat("v", 400<<10)
			w.deleteAll()
			for i := range 6 {
				w.put(fmt.Sprint(i), value)
			}

			w.put("6", strings.Repeat("v", 1200<<10)) // larger than a slice
			w.create(&pb.WatchCreateRequest{RangeEnd: []byte{0}, PrevKv: true})
			w.create(&pb.WatchCreateRequest{RangeEnd: []byte{0}, PrevKv: true, Fragment: true})
			w.create(&pb.WatchCreateRequest{Key: []byte("3")})
			w.create(&pb.WatchCreateRequest{Key: []byte("z"), PrevKv: true})
			w.deleteAll()
			w.put("z", "")
			var got [4]string
			for !strings.Contains(got[0], "z") || !strings.Contains(got[1], "z") || got[2] == "" || got[3] == "" {
				r := w.next()
				for _, e := range r.Events {
					got[r.WatchId] += string(e.Kv.Key)
					if len(e.PrevKv.GetValue()) >= len(value) {
						got[r.WatchId] += "p"
					}
				}
				if !r.Fragment {
					got[r.WatchId] += "."
				}
			}
			if all := "0p1p2p3p4p5p6p.z."; got != [4]string{all, all, "3.", "z."} {
				t.Errorf("node %d sent %q", node+1, got)
			}
		}
	})
}
