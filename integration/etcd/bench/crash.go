package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/util/latency"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var (
	kills      = flag.Int("kills", 9, "crash: kills of each system's leader")
	putTimeout = flag.Duration("try", 50*time.Millisecond,
		"crash: time after which the client gives up a put, which is also how exact the gap is")
	timeBetweenKills = flag.Duration("between", 3*time.Second, "crash: time of writes before each kill, in which a restarted node settles")
)

// errLeaderMoved says that a kill was left out, because it would have hit a follower.
var errLeaderMoved = errors.New("the leader changed before the kill")

// crash measures for how long no write succeeds after kill -9 of the leader.
func crash(ctx context.Context) error {
	fmt.Println("| no writes after kill -9 of the leader | median, ms | least | most | each kill |\n|---|---|---|---|---|")
	for _, system := range systems {
		var ms []float64
		err := with(ctx, options(system), func(ctx context.Context, c *cluster) error {
			for attempt := 0; len(ms) < *kills; attempt++ {
				gap, err := c.killLeader(ctx, fmt.Sprintf("/crash/%d/", attempt))
				if err == nil {
					ms = append(ms, gap.Seconds()*1e3)
				} else if !errors.Is(err, errLeaderMoved) || attempt > 2**kills+2 {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return fmt.Errorf("%s: %w", system.Name, err)
		}
		var samples []sample
		for _, gap := range ms {
			samples = append(samples, sample{"gap ms": gap})
		}
		if err := record(subject{Scenario: "crash", System: system.Name}, samples...); err != nil {
			return err
		}
		fmt.Printf("| %s | %.0f | %.0f | %.0f | %.0f |\n", system.Name, latency.Quantile(ms, 0.5), latency.Quantile(ms, 0), latency.Quantile(ms, 1), ms)
	}
	return nil
}

// leader returns the index of the member that leads the keyspace Default.
func (c *cluster) leader(ctx context.Context, client *clientv3.Client) (index int, err error) {
	err = rig.Eventually(ctx, func(ctx context.Context) error {
		for i, m := range c.Members {
			if st, err := client.Status(ctx, m.Addr); err != nil || st.Leader == st.Header.MemberId {
				index = i
				return err
			}
		}
		return errors.New("no node leads")
	})
	return index, err
}

// killLeader kills the leader under writes to keys below prefix, and starts it again once they have gone on.
func (c *cluster) killLeader(ctx context.Context, prefix string) (gap time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, *timeBetweenKills+rig.Timeout)
	defer cancel()
	defer c.disconnect()
	clients, err := c.connect(rig.Default, rig.Default, rig.Default)
	if err != nil {
		return 0, err
	}
	leader, err := c.leader(ctx, clients[0])
	if err != nil {
		return 0, err
	}
	w := &gapWriter{clients: slices.Delete(clients, leader, leader+1), prefix: prefix}
	for began := time.Now(); time.Since(began) < *timeBetweenKills || len(w.acknowledged) == 0; {
		if err := w.try(ctx); err != nil {
			return 0, err
		}
	}
	if now, err := c.leader(ctx, w.clients[0]); err != nil || now != leader {
		return 0, errors.Join(errLeaderMoved, err)
	}
	// The random wait keeps the kill from always meeting the same phase of a put or a heartbeat.
	killed := make(chan error, 1)
	time.AfterFunc(rand.N(100*time.Millisecond), func() { killed <- c.Members[leader].Kill() })
	gap, err = w.longestGap(ctx, func() bool { return len(killed) > 0 })
	if err := errors.Join(err, <-killed); err != nil {
		return 0, err
	}
	if err := errors.Join(w.check(ctx), c.Members[leader].Start()); err != nil {
		return 0, err
	}
	return gap, c.Wait(ctx)
}

// gapWriter puts a new key at each of its clients in turn, and does not wait long for an answer.
type gapWriter struct {
	clients      pool
	prefix       string
	tries        int
	acknowledged []string
}

// try makes one put. That may fail, so the only error is the end of ctx.
func (w *gapWriter) try(ctx context.Context) error {
	attempt, cancel := context.WithTimeout(ctx, *putTimeout)
	defer cancel()
	w.tries++
	k := fmt.Sprint(w.prefix, w.tries)
	_, err := w.clients.of(w.tries).Put(attempt, k, "")
	if err == nil {
		w.acknowledged = append(w.acknowledged, k)
	} else if !testbed.Sleep(ctx, 2*time.Millisecond) { // spinning on refusals would take the processor from the election
		return fmt.Errorf("writes do not go on: %w", err)
	}
	return nil
}

// longestGap writes until some puts have succeeded that began after the kill, and returns the longest time between two successes.
func (w *gapWriter) longestGap(ctx context.Context, killed func() bool) (gap time.Duration, err error) {
	for last, since := time.Now(), 0; since < 10; {
		dead, before := killed(), len(w.acknowledged)
		if err := w.try(ctx); err != nil {
			return 0, err
		}
		if len(w.acknowledged) == before {
			continue
		}
		if gap, last = max(gap, time.Since(last)), time.Now(); dead {
			since++
		}
	}
	return gap, nil
}

// check reads back every put that was acknowledged.
func (w *gapWriter) check(ctx context.Context) error {
	r, err := w.clients[0].Get(ctx, w.prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return err
	}
	stored := map[string]bool{}
	for _, kv := range r.Kvs {
		stored[string(kv.Key)] = true
	}
	for _, k := range w.acknowledged {
		if !stored[k] {
			return fmt.Errorf("the put of %s was acknowledged and is lost", k)
		}
	}
	return nil
}
