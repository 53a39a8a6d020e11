package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/internal/operator/workload"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// leaseLoads returns the rows about leases in the table that compares flotilla with etcd (see
// tableLoad). Only what a round runs through its meter's play, repeat or timed is measured.
func leaseLoads() []tableLoad {
	return []tableLoad{
		{name: "keepalive", title: "keep-alive, 64 clients", prepare: workloadRounds(15_000, keepAlives)},
		{name: "keepalive-once", title: "`KeepAliveOnce`, 64 clients", prepare: withoutSetup(singleKeepAlives)},
		{
			name:    "keepalive-long",
			title:   "keep-alive at a follower, TTL 10 min, 1 client",
			prepare: withoutSetup(longKeepAlives),
		},
		{
			name:    "lease",
			title:   "grant, put and revoke, 16 clients",
			prepare: withoutSetup(shortLeases),
		},
		{
			name:    "expiry",
			title:   "1,000 leases expire; p99 of the delay",
			prepare: withoutSetup(expiry),
		},
	}
}

// keepAlives returns a load that renews leases at full speed (the rate 0). Their TTL is long enough
// that they do not expire while the other systems are measured. It is short enough that flotilla
// renews them in memory, without a write to its log.
func keepAlives(_ context.Context, p pool) (*load, error) {
	return p.ownKeysLoad(scaledDown(64), 0, workload.Mix{Leases: 1}, workload.Request{
		Kind: workload.KeepAlive,
		TTL:  time.Minute,
	}), nil
}

// singleKeepAlives measures keep-alives that each open a stream of their own.
func singleKeepAlives(ctx context.Context, m *meter) error {
	leases := make([]clientv3.LeaseID, scaledDown(64))
	err := inParallel(len(leases), len(leases), func(i int) (err error) {
		leases[i], err = putWithLease(ctx, m.pool.of(i), i, time.Minute)
		return err
	})
	if err != nil {
		return err
	}
	// KeepAliveOnce fails if the lease is gone.
	return m.repeat(len(leases), scaled(15_000), func(client, _ int) error {
		_, err := m.pool.of(client).KeepAliveOnce(ctx, leases[client])
		return err
	})
}

// longKeepAlives measures how one client at a follower renews a lease with a long TTL.
func longKeepAlives(ctx context.Context, m *meter) error {
	return m.withClientOf(ctx, aFollower, func(client *clientv3.Client) error {
		l := pool{client}.ownKeysLoad(1, 0, workload.Mix{Leases: 1}, workload.Request{
			Kind: workload.KeepAlive,
			TTL:  10 * time.Minute,
		})
		if err := l.warmUp(ctx, 2); err != nil {
			return err
		}
		return m.play(ctx, l, l.untilSucceeded(ctx, scaled(500)))
	})
}

// putWithLease grants a lease, and puts the key with the number i with that lease.
func putWithLease(ctx context.Context, client *clientv3.Client, i int, ttl time.Duration) (clientv3.LeaseID, error) {
	lease, err := client.Grant(ctx, int64(ttl.Seconds()))
	if err != nil {
		return 0, err
	}
	_, err = client.Put(ctx, key(i), "", clientv3.WithLease(lease.ID))
	return lease.ID, err
}

// shortLeases measures granting a lease, putting a key with it, and revoking it. It then checks
// that no key is left.
func shortLeases(ctx context.Context, m *meter) error {
	err := m.repeat(16, scaled(400), func(client, i int) error {
		id, err := putWithLease(ctx, m.pool.of(client), i, time.Minute)
		if err == nil {
			_, err = m.pool.of(client).Revoke(ctx, id)
		}
		return err
	})
	return errors.Join(err, wantKeys(ctx, m.root, 0))
}

// expiry lets many leases expire together, and watches for the deletion of their keys. Each
// measured latency is the delay from the end of a lease's TTL to the event of its key's deletion.
// The measurement, which includes CPU time, begins just before the first lease is due. It is an
// error if a key is deleted early.
func expiry(ctx context.Context, m *meter) error {
	const ttl = 2 * time.Second // Etcd grants no shorter lease.
	events, err := watch(ctx, m.pool[0], keyPrefix, clientv3.WithPrefix(), clientv3.WithFilterPut())
	if err != nil {
		return err
	}

	n, began := scaledDown(1000), time.Now()
	var due sync.Map // the earliest time of expiry, by key
	if err := inParallel(n, 100, func(i int) error {
		// Retry, because on a busy machine the lease may expire before the put.
		return rig.Eventually(ctx, func(ctx context.Context) error {
			due.Store(key(i), time.Now().Add(ttl))
			_, err := putWithLease(ctx, m.pool.of(i), i, ttl)
			return err
		})
	}); err != nil {
		return err
	}

	if err := sleepFor(time.Until(began.Add(ttl - 50*time.Millisecond)))(ctx); err != nil {
		return err
	}
	return m.timed(func() (expired int, err error) {
		for r := range events {
			for _, e := range r.Events {
				at, known := due.LoadAndDelete(string(e.Kv.Key))
				if !known || time.Now().Before(at.(time.Time)) {
					return expired, fmt.Errorf("%s was deleted early or twice", e.Kv.Key)
				}
				m.observe(time.Since(at.(time.Time)))
				expired++
			}
			if expired == n {
				return n, nil
			}
		}
		return expired, errors.Join(fmt.Errorf("only %d of %d leases expired", expired, n), ctx.Err())
	})
}
