package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"sync/atomic"
	"time"

	"flotilla/integration/etcd/rig"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var (
	fleetSize    = flag.Int("keyspaces", 1000, "fleet, leases: keyspaces")
	fleetKeys    = flag.Int("keys", 2000, "fleet, noisy, import: keys of each keyspace")
	fleetRate    = flag.Int("rate", 3, "fleet, noisy, import: writes per second to each keyspace")
	fleetWatches = flag.Int("watches", 20, "fleet: watches of each keyspace, which divide its keys among them")
	settle       = flag.Duration("settle", time.Minute, "fleet, fleets, leases: time before the measurement")
	window       = flag.Duration("window", time.Minute, "fleet, leases: length of a measurement, which should include periodic work")
	samples      = flag.Int("samples", 50, "fleets, create: requests that are timed")
	neighbours   = flag.Int("neighbours", 50, "noisy, import: quiet keyspaces")
)

// tenants creates n keyspaces, and returns their clients and their steady writes.
func (c *cluster) tenants(ctx context.Context, n int) (pool, load, error) {
	names, err := c.populate(ctx, n, *fleetKeys)
	if err != nil {
		return nil, load{}, err
	}
	clients, err := c.connect(names...)
	if err != nil {
		return nil, load{}, err
	}
	l := pool(clients).puts(n, *fleetKeys, time.Second/time.Duration(*fleetRate))
	return clients, l, errors.Join(inParallel(n, 8, func(i int) error { return l.op(ctx, i) }), c.calm())
}

// steady plays l for -settle, and then returns the medians of -rounds measurements of -window each.
func (c *cluster) steady(ctx context.Context, name string, l load) (result, error) {
	if _, err := c.measure(ctx, name+"-settling", l, lasting(*settle)); err != nil {
		return result{}, err
	}
	var results []result
	var figures []sample
	for round := range *rounds {
		r, err := c.measure(ctx, name, l, lasting(*window))
		if err != nil {
			return result{}, err
		}
		fmt.Printf("round %d: %s, %s\n", round+1, r.speed(), r.cost())
		results, figures = append(results, r), append(figures, r.sample())
	}
	return median(results), record(subject{Scenario: name, Tenants: l.clients, System: c.Server.Name}, figures...)
}

// fleet measures what many quiet control planes cost.
func fleet(ctx context.Context, c *cluster) error {
	clients, l, err := c.tenants(ctx, *fleetSize)
	if err != nil {
		return err
	}
	var writes, events atomic.Int64
	err = inParallel(len(clients)**fleetWatches, 8, func(i int) error {
		bound := func(part int) string { return key(part * *fleetKeys / *fleetWatches) }
		part := i / len(clients)
		w := clients.of(i).Watch(clientv3.WithRequireLeader(ctx), bound(part), clientv3.WithRange(bound(part+1)), clientv3.WithPrevKV(), clientv3.WithCreatedNotify())
		created := <-w
		go func() {
			for r := range w {
				events.Add(int64(len(r.Events)))
			}
		}()
		return created.Err()
	})
	if err != nil {
		return err
	}
	put := l.op
	l.op = func(ctx context.Context, client int) error { writes.Add(1); return put(ctx, client) }
	const syncs = "flotilla_log_fdatasyncs_total"
	before, err := c.Metric(ctx, syncs)
	if err != nil {
		return err
	}
	r, err := c.steady(ctx, "fleet", l)
	if err != nil {
		return err
	}
	after, err := c.Metric(ctx, syncs)
	if err != nil {
		return err
	}
	fmt.Printf("%d watches each: %s\n%s, %.0f µs of CPU per write\n", *fleetWatches, r.speed(), r.cost(), r[cpuPerOp])
	fmt.Printf("%.2f syncs of the logs per write, with those of the settling\n", (after-before)/float64(writes.Load()))
	return rig.Eventually(ctx, func(context.Context) error {
		if *fleetWatches > 0 && events.Load() != writes.Load() {
			return fmt.Errorf("%d events for %d writes", events.Load(), writes.Load())
		}
		return nil
	})
}

// first connects to a keyspace and makes one request.
func (c *cluster) first(ctx context.Context, keyspace string, op clientv3.Op) error {
	ctx, cancel := context.WithTimeout(ctx, rig.Timeout)
	defer cancel()
	clients, err := c.connect(keyspace)
	if err == nil {
		_, err = clients[0].Do(ctx, op)
	}
	return err
}

// create times the command that creates a keyspace, a new connection and the first write.
func create(ctx context.Context, c *cluster) error {
	var ms []float64
	for i := range *samples {
		name, began := fmt.Sprint("new-", i), time.Now()
		if _, err := c.Admin(ctx, "keyspace", "create", name); err != nil {
			return err
		}
		if err := c.first(ctx, name, clientv3.OpPut(key(0), randomValue(*valueBytes))); err != nil {
			return err
		}
		ms = append(ms, milliseconds(began))
	}
	fmt.Println("`keyspace create`, connecting and a first write:", spread(ms))
	return nil
}
