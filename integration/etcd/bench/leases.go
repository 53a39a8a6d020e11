package main

import (
	"context"
	"flag"
	"fmt"
	"sync/atomic"
	"time"

	"flotilla/integration/etcd/rig"
)

var leasesEach = flag.Int("leases", 10, "leases: leases of each keyspace")

// renewInterval is about a third of a lease's time, as with etcd's client.
const renewInterval = 3 * time.Second

// leases measures a fleet whose clients only keep their leases alive. Each keyspace has one stream, and its renewals are evenly spread.
func leases(ctx context.Context, c *cluster) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	l, err := c.leaseHolders(ctx)
	if err != nil {
		return err
	}
	const syncs = "flotilla_log_fdatasyncs_total"
	before, err := c.Metric(ctx, syncs)
	if err != nil {
		return err
	}
	r, err := c.measure(ctx, "leases", l, lasting(*window))
	if err != nil {
		return err
	}
	after, err := c.Metric(ctx, syncs)
	if err != nil {
		return err
	}
	fmt.Printf("%.0f renewals/s of %.0f that were due, median %.2f ms, p99 %.2f ms\n", r[perSecond], float64(l.clients)/l.interval.Seconds(), r[p50], r[p99])
	fmt.Printf("%s, %.0f µs of CPU per renewal\n", r.cost(), r[cpuPerOp])
	fmt.Printf("in %v: %.0f syncs of the logs, %.2f MiB written to any file\n", *window, after-before, r[written])
	figures := r.sample()
	figures["syncs"] = after - before
	return record(subject{Scenario: "leases", System: c.Server.Name}, figures)
}

// leaseHolders creates the keyspaces and their leases, and returns the renewals after -settle of them.
func (c *cluster) leaseHolders(ctx context.Context) (load, error) {
	names, err := c.populate(ctx, *fleetSize, 0)
	if err != nil {
		return load{}, err
	}
	clients, err := c.connect(names...)
	if err != nil {
		return load{}, err
	}
	all, err := pool(clients).renewers(ctx, len(clients))
	if err != nil {
		return load{}, err
	}
	// A client's first turns are its grants. If all were granted beforehand, the first could expire before the last exists.
	var granted atomic.Int64
	l := load{clients: len(all), interval: renewInterval / time.Duration(*leasesEach), op: func(ctx context.Context, client int) error {
		if len(all[client].leases) == *leasesEach {
			return all[client].renew(ctx)
		}
		defer granted.Add(1)
		return all[client].grant(ctx)
	}}
	// This has no name and so no profile: the leases would expire while they wait for its end.
	_, err = c.measure(ctx, "", l, func(ctx context.Context) error {
		err := rig.Eventually(ctx, func(context.Context) error {
			if n := int(granted.Load()); n < len(all)**leasesEach {
				return fmt.Errorf("only %d leases were granted", n)
			}
			return nil
		})
		if err != nil {
			return err
		}
		return lasting(*settle)(ctx)
	})
	return l, err
}
