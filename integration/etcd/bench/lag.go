package main

import (
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/internal/util/latency"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var (
	lagRate    = flag.Int("lag-rate", 1000, "lag: writes per second, each of which replaces a key by a new one")
	lagWatches = flag.Int("lag-watches", 100, "lag: watches that stay, each of a tenth of the writes")
	lagChurn   = flag.Int("lag-churn", 100, "lag: watches per second that begin in the past, and end after half a second")
)

const (
	lagWriters = 100
	lagParts   = 10  // prefixes, each with an equal share of the writers and of the watches
	lagReplay  = 100 // revisions before the present at which a short-lived watch begins
)

// lag measures the time from sending a write to its event at a watch, while keys and other watches come and go.
// The rates are fixed, so both systems do the same work.
func lag(ctx context.Context, both pair) error {
	results, err := both.alternate(subject{Scenario: "lag", Setting: setting()}, func(c *cluster) (result, error) { return c.measureLag(ctx) })
	if err != nil {
		return err
	}
	fmt.Println("| from a write to its event | writes/s | median, ms | p99, ms | p99.9, ms | nodes' cores |\n|---|---|---|---|---|---|")
	for i, c := range both {
		r := median(results[i])
		fmt.Printf("| %s | %.0f | %.2f | %.1f | %.1f | %.2f |\n", c.Server.Name, r[perSecond], r[p50], r[p99], r[p999], r[cores])
	}
	return nil
}

// churn is the state of one measurement of lag.
type churn struct {
	pool
	began    time.Time    // a value starts with the time from this to its write
	first    int64        // the revision at that time
	revision atomic.Int64 // of a recent write
	watches  [lagParts]int64
	due      atomic.Int64 // events that the staying watches must get

	mu     sync.Mutex
	ms     []float64
	failed error
}

func lagPrefix(i int) string { return fmt.Sprintf("%schurn/%d/", loadPrefix, i%lagParts) }

func (c *cluster) measureLag(ctx context.Context) (r result, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	emptied, err := c.root.Delete(ctx, loadPrefix+"churn/", clientv3.WithPrefix())
	if err != nil {
		return r, err
	}
	ch := &churn{pool: c.pool, began: time.Now(), first: emptied.Header.Revision}
	for i := range *lagWatches {
		w, err := ch.watch(ctx, i, ch.first+1)
		if err != nil {
			return r, err
		}
		ch.watches[i%lagParts]++
		go ch.follow(w)
	}
	r, err = c.measure(ctx, "lag", ch.writes(), func(measuring context.Context) error {
		_, err := ch.shortLivedWatches(ctx).play(measuring, c.compacting)
		return err
	})
	if err != nil {
		return r, err
	}
	ms, err := ch.allLags(ctx)
	r[p50], r[p99], r[p999] = latency.Quantile(ms, 0.5), latency.Quantile(ms, 0.99), latency.Quantile(ms, 0.999)
	if err := errors.Join(err, c.compactAll(ctx)); err != nil {
		return r, err
	}
	cancel()
	return r, c.awaitCPUIdle()
}

// watch returns once the watch exists, which lasts until ctx ends.
func (ch *churn) watch(ctx context.Context, i int, from int64) (clientv3.WatchChan, error) {
	w := ch.of(i).Watch(ctx, lagPrefix(i), clientv3.WithPrefix(), clientv3.WithRev(from), clientv3.WithCreatedNotify())
	if r := <-w; !r.Created || r.Err() != nil {
		return nil, fmt.Errorf("a watch was not created: %v", r.Err())
	}
	return w, nil
}

// follow records the lag of each put that a watch reports.
func (ch *churn) follow(w clientv3.WatchChan) {
	for r := range w {
		now := time.Since(ch.began)
		ch.mu.Lock()
		ch.failed = errors.Join(ch.failed, r.Err())
		for _, e := range r.Events {
			if e.Type == clientv3.EventTypePut {
				ch.ms = append(ch.ms, (now-time.Duration(binary.BigEndian.Uint64(e.Kv.Value))).Seconds()*1e3)
			}
		}
		ch.mu.Unlock()
	}
}

// writes has each client delete its key and put a new one, in a transaction.
func (ch *churn) writes() *load {
	padding, made := randomValue(max(0, *valueBytes-8)), make([]int, lagWriters)
	return ch.repeat(lagWriters, float64(*lagRate)/lagWriters, func(ctx context.Context, client int) error {
		name := func(n int) string { return fmt.Sprint(lagPrefix(client), client, "/", n) }
		made[client]++
		value := string(binary.BigEndian.AppendUint64(nil, uint64(time.Since(ch.began)))) + padding
		r, err := ch.of(client).Txn(ctx).Then(clientv3.OpDelete(name(made[client]-1)), clientv3.OpPut(name(made[client]), value)).Commit()
		if err == nil {
			ch.revision.Store(r.Header.Revision)
			ch.due.Add(ch.watches[client%lagParts])
		}
		return err
	})
}

// shortLivedWatches has each client replace its watch twice a second. The last ones end with measurement.
func (ch *churn) shortLivedWatches(measurement context.Context) *load {
	ends := make([]context.CancelFunc, (*lagChurn+1)/2)
	return ch.repeat(len(ends), 2, func(ctx context.Context, client int) error {
		if ends[client] != nil {
			ends[client]()
		}
		watching, end := context.WithCancel(measurement)
		ends[client] = end
		defer context.AfterFunc(ctx, end)()
		_, err := ch.watch(watching, rand.N(lagParts*len(ch.pool)), max(ch.first+1, ch.revision.Load()-lagReplay))
		return err
	})
}

// allLags waits until every put has reached each of its watches.
func (ch *churn) allLags(ctx context.Context) (ms []float64, err error) {
	var failed error
	err = rig.Eventually(ctx, func(context.Context) error {
		ch.mu.Lock()
		defer ch.mu.Unlock()
		if failed = ch.failed; failed == nil && int64(len(ch.ms)) != ch.due.Load() {
			return fmt.Errorf("%d events in place of %d", len(ch.ms), ch.due.Load())
		}
		ms, ch.ms = ch.ms, nil
		return nil
	})
	return ms, errors.Join(err, failed)
}
