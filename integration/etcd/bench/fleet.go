package main

import (
	"context"
	"flag"
	"fmt"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/internal/operator/workload"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var (
	fleetSize     = flag.Int("keyspaces", 1000, "fleet, leases: keyspaces")
	fleetKeys     = flag.Int("keys", 2000, "fleet, noisy, import: keys of each keyspace")
	fleetRate     = flag.Int("rate", 3, "fleet, noisy, import: writes per second to each keyspace")
	fleetWatches  = flag.Int("watches", 20, "fleet: watches of each keyspace, which divide its keys among them")
	settle        = flag.Duration("settle", time.Minute, "fleet, fleets, leases: time before the measurement")
	window        = flag.Duration("window", time.Minute, "fleet, leases: length of a measurement, which should include periodic work")
	timedRequests = flag.Int("samples", 50, "fleets, create: requests that are timed")
	neighbours    = flag.Int("neighbours", 50, "noisy, import: quiet keyspaces")
)

// The scenarios in this file measure a cluster with very many keyspaces (tenants), such as 1,000
// that each get three writes a second. The help text of each flag above begins with the scenarios
// that use the flag.

// prepareTenantLoad creates n keyspaces, and gives each the keys and watches that mix describes. It
// returns a load in which each keyspace has one client, which sends the request r, rate times a
// second. connect returns a client for each of the keyspaces that it is given.
func (c *cluster) prepareTenantLoad(
	ctx context.Context,
	n int,
	connect func(...string) ([]*clientv3.Client, error),
	rate float64,
	mix workload.Mix,
	r workload.Request,
) (*load, error) {
	began := time.Now()
	names, err := c.createTenants(ctx, n)
	if err != nil {
		return nil, err
	}

	created := time.Now()
	clients, err := connect(names...)
	if err != nil {
		return nil, err
	}

	// Each keyspace gets one client.
	l := pool(clients).ownKeysLoad(n, rate, mix, r)
	if l.err != nil {
		return nil, l.err
	}
	if err := l.Prepare(ctx); err != nil {
		l.Close()
		return nil, err
	}
	fmt.Printf("%d keyspaces created in %.1f s, and given %d keys each in %.1f s\n",
		n, created.Sub(began).Seconds(), mix.Keys, time.Since(created).Seconds())
	// Wait until the nodes have finished the work that the preparation has caused.
	return l, c.awaitCPUIdle()
}

// quietTenants creates n keyspaces, and returns a load that puts to each at the rate of the
// flag -rate.
func (c *cluster) quietTenants(ctx context.Context, n, watches int) (*load, error) {
	mix := workload.Mix{Keys: *fleetKeys, Watches: watches}
	return c.prepareTenantLoad(ctx, n, c.connect, float64(*fleetRate), mix, workload.Request{Kind: workload.Put})
}

// measureSteadyState measures the load l in its steady state. It first plays l for the time of the
// flag -settle, and discards that result. It then makes as many measurements as the flag -rounds
// says, each as long as the flag -window. It writes them to the JSON report, and returns their
// medians.
func (c *cluster) measureSteadyState(ctx context.Context, name string, l *load) (result, error) {
	if _, err := c.measure(ctx, name+"-settling", l, sleepFor(*settle)); err != nil {
		return result{}, err
	}
	var results []result
	var figures []sample
	for round := range *rounds {
		r, err := c.measure(ctx, name, l, sleepFor(*window))
		if err != nil {
			return result{}, err
		}
		fmt.Printf("round %d: %s, %s\n", round+1, r.speed(), r.cost())
		results, figures = append(results, r), append(figures, r.sample())
	}
	return median(results), record(subject{Scenario: name, Tenants: *fleetSize, System: c.Server.Name}, figures...)
}

// fleet measures what it costs to run many keyspaces that are each as quiet as an idle Kubernetes
// control plane.
func fleet(ctx context.Context, c *cluster) error {
	l, err := c.quietTenants(ctx, *fleetSize, *fleetWatches)
	if err != nil {
		return err
	}
	defer l.Close()

	const syncs = "flotilla_log_fdatasyncs_total"
	before, err := c.Metric(ctx, syncs)
	if err != nil {
		return err
	}

	r, err := c.measureSteadyState(ctx, "fleet", l)
	if err != nil {
		return err
	}

	after, err := c.Metric(ctx, syncs)
	if err != nil {
		return err
	}

	fmt.Printf("%d watches each: %s\n%s, %.0f µs of CPU per write\n", *fleetWatches, r.speed(), r.cost(), r[cpuPerOp])
	fmt.Printf("%.2f syncs of the logs per write, with those of the settling\n", (after-before)/float64(l.succeeded))
	// Verify the results of the load.
	_, err = l.Check(ctx)
	return err
}

// connectAndSend opens a new connection to a keyspace, and sends op as its first request.
func (c *cluster) connectAndSend(ctx context.Context, keyspace string, op clientv3.Op) error {
	ctx, cancel := context.WithTimeout(ctx, rig.Timeout)
	defer cancel()
	clients, err := c.connect(keyspace)
	if err == nil {
		_, err = clients[0].Do(ctx, op)
	}
	return err
}

// create is the scenario that measures how soon a new keyspace can be used. Each sample is the
// total time of the command that creates it, a new connection and the first write.
func create(ctx context.Context, c *cluster) error {
	var ms []float64
	for i := range *timedRequests {
		name, began := fmt.Sprint("new-", i), time.Now()
		if _, err := c.Admin(ctx, "keyspace", "create", name); err != nil {
			return err
		}
		if err := c.connectAndSend(ctx, name, clientv3.OpPut(key(0), randomValue(*valueBytes))); err != nil {
			return err
		}
		ms = append(ms, msSince(began))
	}
	fmt.Println("`keyspace create`, connecting and a first write:", describeLatencies(ms))
	return nil
}
