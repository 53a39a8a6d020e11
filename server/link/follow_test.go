package link_test

import (
	"fmt"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/mvcc"
	"flotilla/server/link"
)

func (w *testCluster) machineOf(keyspace string) *mvcc.Machine {
	id, _ := w.running().Host.View().Keyspace(keyspace)
	return w.running().Keyspaces.Store().Lookup(id)
}

func (w *testCluster) compactSource(revision int64) {
	w.t.Helper()
	w.ok(w.source.Compact(w.t.Context(), &pb.CompactionRequest{Revision: revision}))
}

func (w *testCluster) awaitHealthy() {
	w.t.Helper()
	w.awaitEqual()
	w.within(10*time.Second, "no problem and no lag", func() bool {
		r := w.report()
		return len(r.Troubles) == 0 && r.Lag == 0 && r.Confirmed
	})
}

func TestFollowCopiesEverythingAndThenWritesNothing(t *testing.T) {
	simulate(t, 1, func(t *testing.T, w *testCluster) {
		ctx := t.Context()
		w.put("before", "1")
		w.ok(w.source.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 1, TTL: 100}))
		w.follow(link.Options{})
		w.ok(w.source.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: 1}))
		w.ok(w.source.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: -2, TTL: 200}))
		w.ok(w.source.LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 3, TTL: 300}))
		w.ok(w.source.Put(ctx, &pb.PutRequest{Key: []byte("leased"), Lease: 3}))
		w.ok(w.source.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: "reader"}))
		w.compactSource(w.put("before", "2"))
		w.ok(w.source.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: []byte("before")}))
		w.awaitHealthy()
		time.Sleep(7 * time.Second)
		if l, _ := w.machineOf("copy").Leases(); len(l) != 2 || l[0].TTL != 200 || l[1].TTL != 300 {
			t.Errorf("leases: %+v", l)
		}

		w.ok(w.copy.RoleGet(ctx, &pb.AuthRoleGetRequest{Role: "reader"}))

		written, _ := w.machineOf("default").Latest()
		replayed, _ := w.machineOf("copy").Latest()
		time.Sleep(20 * time.Second)
		if now, _ := w.machineOf("copy").Latest(); now != replayed {
			t.Errorf("an idle standby's log went from %d to %d", replayed, now)
		}

		w.ok(nil, w.running().Host.Admin().DeleteKeyspace(ctx, "copy"))
		time.Sleep(3 * time.Second)
		if now, _ := w.machineOf("default").Latest(); now != written || len(w.links().Reports()) > 0 {
			t.Errorf("the source's log went from %d to %d; links: %+v", written, now, w.links().Reports())
		}
	})
}

func TestFollowSurvivesHungMembersAndANewLeader(t *testing.T) {
	simulate(t, 3, func(t *testing.T, w *testCluster) {
		w.follow(link.Options{})
		for i := range 2 { // whichever member it uses hangs once
			w.setProxies(hang)
			w.proxies[2-i].set(pass)
			w.put("k", fmt.Sprint(i))
			w.awaitHealthy()
		}

		w.setProxies(hang)
		compared := make(chan error, 1)
		go func() {
			_, err := w.links().Compare(t.Context(), w.id(), link.CompareOptions{})
			compared <- err
		}()
		time.Sleep(100 * time.Millisecond)
		old := w.Leader("copy")
		w.ok(nil, w.Node(old).Host.Group(w.id()).TransferLeader(t.Context(), old%3+1))
		time.Sleep(300 * time.Millisecond)
		w.setProxies(pass)
		w.ok(nil, <-compared)        // at the next leader
		time.Sleep(10 * time.Second) // the copy's group falls asleep, and no client wakes it
		leader := w.Leader("copy")
		w.source, w.copy = w.client(leader%3+1, "default"), w.client(leader%3+1, "copy")
		w.Kill(leader)
		time.Sleep(5 * time.Second)
		last := w.put("k", "afterwards")
		w.within(5*time.Second, "a new leader follows", func() bool {
			return w.machineOf("copy").Summary().Revision == last
		})
		w.awaitHealthy()
	})
}
