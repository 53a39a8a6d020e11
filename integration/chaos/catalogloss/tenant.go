package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sort"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"flotilla/client/protocol"
	"flotilla/integration/internal/testbed"
)

const (
	requestTimeout = 10 * time.Second
	// retryBackoff lies between a failure and the next try.
	retryBackoff = time.Second
	// renewedKey has a lease that the client renews at each turn, and orphanKey one that
	// nobody renews.
	renewedKey, renewedSeconds = "held", 60
	orphanKey, orphanSeconds   = "orphan", 5
)

// write is an acknowledged put. Each has a key of its own, which is also its value.
type write struct {
	key      string
	revision int64
	at       time.Time
}

// tenant is a keyspace and its client.
type tenant struct {
	name   string
	client *clientv3.Client
	stats  *stats
	lease  clientv3.LeaseID
	// group is the keyspace's group when the voters of group 0 were killed. Only the scenario's
	// goroutine uses it.
	group protocol.GroupStatus

	mu     sync.Mutex
	writes []write
	// events has the key of each revision that the watch has brought, and watched is the last of
	// these revisions.
	events  map[int64]string
	watched int64
	// shipped is the last revision that was seen in the bucket.
	shipped int64
	// recovering lets the watch end once with a compaction, as a recovery makes it.
	recovering bool
	// majority is since when a majority of the voters runs, or zero. waiting is since when the
	// client waits for a turn to succeed.
	majority, waiting time.Time
}

// putLeased puts a key with a new lease.
func (t *tenant) putLeased(ctx context.Context, key string, seconds int64) (clientv3.LeaseID, error) {
	lease, err := t.client.Grant(ctx, seconds)
	if err != nil {
		return 0, err
	}
	_, err = t.client.Put(ctx, key, "", clientv3.WithLease(lease.ID))
	return lease.ID, err
}

// watch follows all keys until ctx ends. Each revision has one event, so a lost or repeated one
// shows at the next.
func (t *tenant) watch(ctx context.Context) {
	for from := int64(1); ; {
		var response clientv3.WatchResponse
		for response = range t.client.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(from)) {
			for _, e := range response.Events {
				t.mu.Lock()
				want := max(t.watched, from) + 1
				t.events[want], t.watched = string(e.Kv.Key), want
				t.mu.Unlock()
				if e.Kv.ModRevision != want {
					t.stats.fail(fmt.Errorf("the watch of %s brings revision %d in place of %d",
						t.name, e.Kv.ModRevision, want))
					return
				}
			}
		}

		t.mu.Lock()
		recovered := t.recovering && response.CompactRevision > t.watched
		t.recovering = false
		t.mu.Unlock()
		from = response.CompactRevision
		if !recovered {
			if ctx.Err() == nil {
				t.stats.fail(fmt.Errorf("the watch of %s has ended: %v", t.name, response.Err()))
			}
			return
		}
	}
}

// expectRecovery prepares for the recovery of a keyspace without a majority. Writes that the bucket
// lacks may be lost with it.
func (t *tenant) expectRecovery() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.recovering = true
	t.writes = slices.DeleteFunc(t.writes, func(w write) bool { return w.revision > t.shipped })
}

// work takes turns until ctx ends.
func (t *tenant) work(ctx context.Context, pace time.Duration) {
	for n, pause := 0, rand.N(pace); testbed.Sleep(ctx, pause); n++ {
		t.mu.Lock()
		if t.waiting.IsZero() {
			t.waiting = time.Now()
		}
		t.mu.Unlock()
		key := fmt.Sprintf("write-%08d", n)
		pause = retryBackoff
		if t.request(ctx, key, t.renew) && t.request(ctx, key, t.put) && t.request(ctx, key, t.get) {
			t.mu.Lock()
			t.waiting, pause = time.Time{}, pace
			t.mu.Unlock()
		}
	}
}

// request reports whether send succeeds, and counts it if the keyspace had its majority all the
// while. The requests use the bare connection, because etcd's client would hide a failed read or
// renewal by repeating it.
func (t *tenant) request(ctx context.Context, key string, send func(context.Context, string) error) bool {
	began := time.Now()
	bounded, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	err := send(bounded, key)
	t.mu.Lock()
	counts := !t.majority.IsZero() && t.majority.Before(began) && ctx.Err() == nil
	t.mu.Unlock()
	if counts {
		t.stats.update(func(p *phase) {
			p.requests++
			if err == nil {
				return
			}
			p.failed++
			if p.failed == 1 {
				p.firstFailure = fmt.Errorf("%s at %s: %w", t.name, time.Now().Format(time.TimeOnly), err)
			}
		})
	}
	return err == nil
}

func (t *tenant) put(ctx context.Context, key string) error {
	put, err := pb.NewKVClient(t.client.ActiveConnection()).Put(ctx, &pb.PutRequest{
		Key:   []byte(key),
		Value: []byte(key),
	})
	if err != nil {
		return fmt.Errorf("put: %w", err)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if n := len(t.writes); n > 0 && put.Header.Revision <= t.writes[n-1].revision {
		t.stats.fail(fmt.Errorf("%s answers with revision %d after %d",
			t.name, put.Header.Revision, t.writes[n-1].revision))
	}
	t.writes = append(t.writes, write{key, put.Header.Revision, time.Now()})
	return nil
}

func (t *tenant) get(ctx context.Context, key string) error {
	got, err := pb.NewKVClient(t.client.ActiveConnection()).Range(ctx, &pb.RangeRequest{Key: []byte(key)})
	if err != nil {
		return fmt.Errorf("get: %w", err)
	}
	if got.Count != 1 {
		t.stats.fail(fmt.Errorf("a read of %s lacks the acknowledged %s", t.name, key))
	}
	return nil
}

func (t *tenant) renew(ctx context.Context, _ string) error {
	stream, err := pb.NewLeaseClient(t.client.ActiveConnection()).LeaseKeepAlive(ctx)
	if err != nil {
		return fmt.Errorf("renew: %w", err)
	}
	// Recv has the reason of a failure
	_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(t.lease)})
	response, err := stream.Recv()
	if err != nil {
		return fmt.Errorf("renew: %w", err)
	}
	if response.TTL <= 0 {
		return errors.New("the lease has ended")
	}
	return nil
}

// last returns the latest write, or the zero value.
func (t *tenant) last() write {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.writes) == 0 {
		return write{}
	}
	return t.writes[len(t.writes)-1]
}

// delays returns the statistics of a phase at a time when the bucket ended at the revision shipped.
func (t *tenant) delays(now time.Time, shipped int64) (gap, lag, age time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.shipped = shipped
	if t.majority.IsZero() {
		return 0, 0, 0
	}

	ageAfter := func(revision int64) time.Duration {
		i := sort.Search(len(t.writes), func(i int) bool { return t.writes[i].revision > revision })
		if i < len(t.writes) {
			return now.Sub(t.writes[i].at)
		}
		return 0
	}
	gap, age = ageAfter(t.watched), ageAfter(shipped)
	if !t.waiting.IsZero() {
		gap = max(gap, now.Sub(t.waiting))
	}
	return min(gap, now.Sub(t.majority)), min(age, now.Sub(t.majority)), age
}

// readBack returns nil if the keyspace and the watch have every write up to the revision, and only
// the renewed lease is left.
func (t *tenant) readBack(ctx context.Context, revision int64) error {
	all, err := t.client.Get(ctx, "", clientv3.WithPrefix())
	if err != nil {
		return err
	}

	revisions := map[string]int64{}
	for _, kv := range all.Kvs {
		revisions[string(kv.Key)] = kv.ModRevision
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	for _, w := range t.writes {
		switch {
		case w.revision > revision:
		case revisions[w.key] != w.revision:
			return fmt.Errorf("%s of revision %d is lost", w.key, w.revision)
		case t.events[w.revision] != w.key:
			return fmt.Errorf("the watch has not brought %s at revision %d", w.key, w.revision)
		}
	}
	if revisions[renewedKey] == 0 {
		return errors.New("the lease that was renewed has ended")
	}

	if revisions[orphanKey] != 0 {
		return errors.New("the lease that nobody renews has not ended")
	}
	return nil
}
