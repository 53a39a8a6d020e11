package main

import (
	"context"
	"encoding/json/v2"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/integration/clustertest"
	"flotilla/internal/testutil/testenv"
)

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	m.Run()
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// store is a cluster of three nodes that run the example.
type store struct {
	*clustertest.Cluster
	t *testing.T
}

func startStore(t *testing.T) store {
	cfg := config()
	cfg.SnapshotThreshold = 16 << 10
	s := store{clustertest.Start(t, 3, cfg), t}
	for _, id := range s.Running() {
		s.startExpiry(id)
	}
	return s
}

func (s store) startExpiry(id flotilla.NodeID) {
	go s.Node(id).WhileLeader(s.t.Context(), kind, expire)
}

func (s store) restart(id flotilla.NodeID) {
	s.Restart(id)
	s.startExpiry(id)
}

// do sends a request such as "PUT /shards/a" to a node, checks its status, and returns its reply.
func (s store) do(id flotilla.NodeID, request, body string, status int) string {
	s.t.Helper()
	mux := http.NewServeMux()
	api{s.Node(id)}.register(mux)
	method, path, _ := strings.Cut(request, " ")
	reply := httptest.NewRecorder()
	mux.ServeHTTP(reply, httptest.NewRequestWithContext(s.t.Context(), method, path, strings.NewReader(body)))
	if reply.Code != status {
		s.t.Fatalf("%s at node %d: status %d, want %d: %s", request, id, reply.Code, status, reply.Body)
	}
	return reply.Body.String()
}

// fill puts n keys into the shard through a node, and notes them in want.
func (s store) fill(id flotilla.NodeID, shard string, n int, want map[string]Record) {
	s.t.Helper()
	for range n {
		r := Record{Key: fmt.Sprint("key-", len(want)), Value: strings.Repeat("ü", 300)}
		s.do(id, "PUT /shards/"+shard+"/keys/"+r.Key, r.Value, http.StatusOK)
		want[r.Key] = r
	}
}

// check compares a shard's records at a node with want.
func (s store) check(id flotilla.NodeID, name string, want map[string]Record) {
	s.t.Helper()
	shard, err := s.Node(id).NamedGroup(s.t.Context(), name)
	must(s.t, err)
	answer, err := shard.QueryWait(s.t.Context(), []byte(queryAll))
	must(s.t, err)
	if got := recordsOf(s.t, answer); !maps.Equal(got, want) {
		s.t.Fatalf("node %d has %d records in %s, which differ from the %d expected", id, len(got), name, len(want))
	}
}

func recordsOf(t *testing.T, list []byte) map[string]Record {
	var records []Record
	must(t, json.Unmarshal(list, &records))
	byKey := map[string]Record{}
	for _, r := range records {
		byKey[r.Key] = r
	}
	return byKey
}

// subscriber keeps a copy of a shard from its feed alone.
type subscriber struct {
	cursor  flotilla.Cursor
	records map[string]Record
	// resets counts the events that have replaced all records.
	resets int
}

// catchUp follows a shard's feed at a node for some seconds, and then compares the copy with want.
func (sub *subscriber) catchUp(s store, id flotilla.NodeID, name string, want map[string]Record) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Second)
	defer cancel()
	shard, err := s.Node(id).NamedGroup(ctx, name)
	must(s.t, err)
	err = follow(ctx, shard, sub.cursor, func(e Event) error {
		sub.take(s.t, e)
		return nil
	})
	if ctx.Err() == nil {
		s.t.Fatalf("the feed has ended: %v", err)
	}
	if !maps.Equal(sub.records, want) {
		s.t.Fatalf("the subscriber has %d records, which differ from the %d expected", len(sub.records), len(want))
	}
}

func (sub *subscriber) take(t *testing.T, e Event) {
	sub.cursor = e.Cursor
	if e.Records != nil {
		sub.records = recordsOf(t, e.Records)
		sub.resets++
	}
	for _, data := range e.Commands {
		c, err := parse(data)
		must(t, err)
		switch c.Op {
		case opPut:
			sub.records[c.Key] = c.Record
		case opDelete:
			delete(sub.records, c.Key)
		case opExpire:
			maps.DeleteFunc(sub.records, func(_ string, r Record) bool { return r.Expires != 0 && r.Expires <= c.Expires })
		}
	}
}

func TestShardsOutliveKillsAndTwoLostDisks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startStore(t)
		want := map[string]Record{}
		sub := &subscriber{records: map[string]Record{}}
		s.do(1, "PUT /shards/orders", "", http.StatusOK)

		for id := flotilla.NodeID(1); id <= 3; id++ {
			other := id%3 + 1
			s.Kill(id)
			s.fill(other, "orders", 20, want)
			sub.catchUp(s, other, "orders", want)
			s.restart(id)
			s.WaitReady(id)
			s.check(id, "orders", want)
		}

		// The subscriber sees writes that only the disks of the nodes 2 and 3 get.
		s.Kill(1)
		lost := maps.Clone(want)
		s.fill(2, "orders", 3, lost)
		sub.catchUp(s, 2, "orders", lost)
		resets := sub.resets

		s.Wipe(2)
		s.Wipe(3)
		for id := flotilla.NodeID(1); id <= 3; id++ {
			s.restart(id)
		}
		time.Sleep(10 * time.Second) // for the nodes to meet
		_, err := s.Node(1).Recover(t.Context(), flotilla.Lost{Disks: []flotilla.NodeID{2, 3}})
		must(t, err)
		s.check(1, "orders", want)
		sub.catchUp(s, 1, "orders", want)
		if sub.resets != resets+1 {
			t.Errorf("the subscriber has begun again %d times after the recovery, want once", sub.resets-resets)
		}

		// The shard gets three replicas again, so it outlives the survivor's disk too.
		time.Sleep(time.Minute)
		s.Wipe(1)
		s.fill(2, "orders", 5, want)
		s.check(3, "orders", want)
	})
}

func TestRestoreBringsShardsBackAndResetsTheFeed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startStore(t)
		saved := map[string]Record{}
		s.do(1, "PUT /shards/orders", "", http.StatusOK)
		s.fill(1, "orders", 5, saved)
		archive := s.Backup()

		later := maps.Clone(saved)
		s.fill(1, "orders", 2, later)
		sub := &subscriber{records: map[string]Record{}}
		sub.catchUp(s, 2, "orders", later)

		s.Restore(archive)
		s.do(3, "DELETE /shards/orders/keys/key-0", "", http.StatusOK)
		delete(saved, "key-0")
		s.check(2, "orders", saved)
		sub.catchUp(s, 2, "orders", saved)
	})
}

func TestRecordsExpireAfterTheLeaderIsKilled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startStore(t)
		s.do(1, "PUT /shards/sessions", "", http.StatusOK)
		s.do(1, "PUT /shards/sessions/keys/ann?ttl=20s", "brief", http.StatusOK)
		s.do(1, "PUT /shards/sessions/keys/bob?ttl=20s", "brief", http.StatusOK)
		s.do(1, "PUT /shards/sessions/keys/bob", "lasting", http.StatusOK)

		shard, err := s.Node(1).NamedGroup(t.Context(), "sessions")
		must(t, err)
		leader := s.Leader(shard.ID())
		s.Kill(leader)
		other := leader%3 + 1
		s.do(other, "GET /shards/sessions/keys/ann", "", http.StatusOK)

		time.Sleep(25 * time.Second)
		s.do(other, "GET /shards/sessions/keys/ann", "", http.StatusNotFound)
		sub := &subscriber{records: map[string]Record{}}
		sub.catchUp(s, other, "sessions", map[string]Record{"bob": {Key: "bob", Value: "lasting"}})
	})
}

func TestNameOfADroppedShardBeginsEmpty(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startStore(t)
		var creations sync.WaitGroup
		for _, id := range s.Running() {
			admin := s.Node(id).Admin()
			creations.Go(func() {
				if _, err := admin.EnsureNamedGroup(t.Context(), "orders", flotilla.GroupSpec{Kind: kind}); err != nil {
					t.Error(err)
				}
			})
		}
		creations.Wait()
		s.do(2, "PUT /shards/cache?replicas=1", "", http.StatusOK)
		if got := s.do(3, "GET /shards", "", http.StatusOK); got != "cache\norders\n" {
			t.Errorf("the shards are %q", got)
		}

		s.do(1, "PUT /shards/orders/keys/a", "1", http.StatusOK)
		s.do(2, "DELETE /shards/orders", "", http.StatusOK)
		s.do(2, "GET /shards/orders/keys/a", "", http.StatusNotFound)
		s.do(3, "PUT /shards/orders", "", http.StatusOK)
		s.check(3, "orders", map[string]Record{})
	})
}

func TestBadRequestsAreRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startStore(t)
		s.do(1, "PUT /shards/a", "", http.StatusOK)
		s.do(1, "PUT /shards/b?replicas=-1", "", http.StatusBadRequest)
		s.do(1, "PUT /shards/a/keys/", "no key", http.StatusBadRequest)
		s.do(1, "PUT /shards/a/keys/"+strings.Repeat("k", maxKey+1), "", http.StatusBadRequest)
		s.do(1, "PUT /shards/a/keys/k", "\xff", http.StatusBadRequest)
		s.do(1, "PUT /shards/a/keys/k?ttl=soon", "", http.StatusBadRequest)
		s.do(1, "GET /shards/a/feed?after=nowhere", "", http.StatusBadRequest)
		s.check(1, "a", map[string]Record{})
	})
}
