package main

import (
	"context"
	"flag"
	"fmt"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/internal/operator/workload"
)

var leasesEach = flag.Int("leases", 10, "leases: leases of each keyspace")

var keepAlive = workload.Request{Kind: workload.KeepAlive, TTL: 10 * time.Second}

// renewInterval is about a third of a lease's TTL, as with etcd's client.
const renewInterval = 3 * time.Second

// leases measures a fleet whose clients only keep their leases alive. Each keyspace has one stream,
// and its renewals are evenly spread.
func leases(ctx context.Context, c *cluster) error {
	rate := float64(*leasesEach) / renewInterval.Seconds()
	l, err := c.prepareTenantLoad(ctx, *fleetSize, c.connect, rate, workload.Mix{Leases: *leasesEach}, keepAlive)
	if err != nil {
		return err
	}
	defer l.Close()

	// Play the load until all leases are granted, and then for the time -settle.
	allLeases := int64(*fleetSize) * int64(*leasesEach)
	_, err = l.play(ctx, func(ctx context.Context) error {
		err := rig.Eventually(ctx, func(context.Context) error {
			if granted, _, _ := l.Counts(); granted < allLeases {
				return fmt.Errorf("only %d leases were granted", granted)
			}
			return nil
		})
		if err != nil {
			return err
		}
		return sleepFor(*settle)(ctx)
	})
	if err != nil {
		return err
	}

	const syncs = "flotilla_log_fdatasyncs_total"
	before, err := c.Metric(ctx, syncs)
	if err != nil {
		return err
	}

	r, err := c.measure(ctx, "leases", l, sleepFor(*window))
	if err != nil {
		return err
	}

	after, err := c.Metric(ctx, syncs)
	if err != nil {
		return err
	}

	fmt.Printf("%.0f renewals/s of %.0f that were due, median %.2f ms, p99 %.2f ms\n",
		r[perSecond], float64(*fleetSize)*rate, r[p50], r[p99])
	fmt.Printf("%s, %.0f µs of CPU per renewal\n", r.cost(), r[cpuPerOp])
	fmt.Printf("in %v: %.0f syncs of the logs, %.2f MiB written to any file\n", *window, after-before, r[written])
	figures := r.sample()
	figures["syncs"] = after - before
	return record(subject{Scenario: "leases", System: c.Server.Name}, figures)
}
