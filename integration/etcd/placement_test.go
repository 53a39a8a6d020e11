//go:build long || manual

package etcd

import (
	"errors"
	"slices"
	"strconv"
	"testing"
	"time"

	"flotilla/client/protocol"
	"flotilla/integration/etcd/rig"
)

// Six nodes in three zones lose each zone in turn, and then one node permanently.
func TestZonesAndADeadNode(t *testing.T) {
	keyspaces, zones := 1000, 3
	if !*fullPlacement {
		keyspaces, zones = 20, 1
		t.Parallel()
	}

	f := startFleet(t, rig.Options{Nodes: 6, Zones: "aabbcc", FastElections: !*fullPlacement}, keyspaces)
	for zone := range zones {
		lost, others := f.Members[2*zone:2*zone+2], slices.Delete(slices.Clone(f.Members), 2*zone, 2*zone+2)
		writers, disconnect := f.connect(f.names, others)
		f.awaitStable(others[0], nil)
		f.admin("member", "can-stop", "--zone", "abc"[zone:zone+1])
		began := time.Now()
		must(t, errors.Join(lost[0].Kill(), lost[1].Kill()))
		f.putEverywhere(writers)
		took := time.Since(began)
		t.Logf("without zone %c, all %d keyspaces took a write within %v", 'a'+zone, keyspaces, took)
		if *fullPlacement && took > 5*time.Second {
			t.Error("that is over 5 s")
		}
		disconnect()
		must(t, errors.Join(lost[0].Start(), lost[1].Start()))
		f.awaitStable(others[0], nil)
	}

	f.admin("cluster", "set", "replace-after", "5s")
	writers, disconnect := f.connect(f.names[:keyspaces/5], f.Members[:5])
	defer disconnect()
	stop, began := f.keepWriting(writers, 500*time.Millisecond), time.Now()
	must(t, f.Members[5].Kill())
	f.awaitStable(f.Members[0], func(g protocol.GroupStatus) bool {
		return len(g.Voters) == 3 && !slices.Contains(g.Voters, 6)
	})
	t.Logf("%v after the death of node 6, all keyspaces were whole and at rest", time.Since(began))
	stop()
	interrupted := 0
	for _, w := range writers {
		interrupted += min(w.interruptions, 1)
		if *fullPlacement && w.interruptions > 1 {
			t.Errorf("%s was upset %d times; the last error: %v", w.name, w.interruptions, w.failure)
		}
	}
	t.Logf("%d of %d tenants that wrote twice a second had puts that failed or took over %v",
		interrupted, len(writers), slowPut)
}

func TestReplicationRisesAndFalls(t *testing.T) {
	keyspaces := 200
	if !*fullPlacement {
		keyspaces = 5
		t.Parallel()
	}

	f := startFleet(t, rig.Options{Nodes: 5}, keyspaces)
	writers, disconnect := f.connect(f.names, f.Members)
	defer disconnect()
	stop := f.keepWriting(writers, 200*time.Millisecond)
	for _, voters := range []int{5, 3} {
		began := time.Now()
		f.admin("cluster", "set", "replication", strconv.Itoa(voters))
		f.awaitStable(f.Members[0], func(g protocol.GroupStatus) bool { return len(g.Voters) == voters })
		t.Logf("all keyspaces had %d voters after %v", voters, time.Since(began))
	}

	stop()
	puts := 0
	for _, w := range writers {
		puts += w.puts
		if w.failure != nil {
			t.Errorf("%s: %v", w.name, w.failure)
		}
	}
	t.Logf("%d puts", puts)
}
