package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/internal/operator/workload"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var (
	replaceMiB  = flag.Int("replace-mib", 2048, "replace: MiB of values in the keyspace")
	replaceRate = flag.Int("replace-rate", 20, "replace: writes per second to each of ten neighbours")
)

// replacement is the scenario that times how long a node that has lost its disk takes to vote again
// in a large keyspace. It fills the keyspace with -replace-mib of values, and then wipes the first
// node three times:
//  1. while ten small keyspaces, the neighbours, are written to, in order to see how much their
//     latency suffers;
//  2. on an idle cluster, with the default limit on the rate of snapshots;
//  3. on an idle cluster, with a limit so high that it has no effect.
//
// It prints the results, and adds them to the benchmark's result file (record).
func replacement(ctx context.Context, c *cluster) error {
	keys, err := c.prepareFill(ctx, *replaceMiB)
	if err != nil {
		return err
	}
	if _, err := c.putKeys(ctx, 0, keys); err != nil {
		return err
	}

	c.disconnect()
	if err := c.replaceBesideNeighbours(ctx, keys); err != nil {
		return err
	}

	c.disconnect()
	var seconds [2]float64
	for i, flags := range [][]string{nil, {"--snapshot-rate", "1024GiB"}} {
		// Restart the nodes both times, so that neither measurement finds a snapshot that the
		// previous one has prepared.
		for _, m := range c.Members {
			m.AddFlags(flags...)
			if err := errors.Join(m.Stop(ctx), m.Start()); err != nil {
				return err
			}
			if err := m.WaitReady(ctx); err != nil {
				return err
			}
		}

		if err := c.loseDisk(ctx); err != nil {
			return err
		}
		seconds[i], err = c.awaitReplica(ctx, keys)
		if err != nil {
			return err
		}
	}
	fmt.Printf("idle: %.1f s with defaults, %.1f s at an unlimited rate: %.2f times\n",
		seconds[0], seconds[1], seconds[0]/seconds[1])
	return c.recordReplacement("idle", sample{"seconds": seconds[0], "seconds unlimited": seconds[1]})
}

// replaceBesideNeighbours compares the latency of ten small keyspaces before and during a
// replacement. c.measure runs their load l for as long as the given function takes, and returns its
// figures, such as the 99th percentile of the latency (p99).
func (c *cluster) replaceBesideNeighbours(ctx context.Context, keys int) error {
	// The clients avoid the first node, which will lose its disk.
	connect := func(names ...string) ([]*clientv3.Client, error) {
		return c.connectTo(c.Members[1:], names...)
	}
	l, err := c.prepareTenantLoad(
		ctx,
		10,
		connect,
		float64(*replaceRate),
		workload.Mix{Keys: *fleetKeys},
		workload.Request{Kind: workload.Put},
	)
	if err != nil {
		return err
	}

	// This run only warms up, and its figures are discarded.
	if _, err := c.measure(ctx, "replace-settling", l, sleepFor(*duration/4)); err != nil {
		return err
	}
	alone, err := c.measure(ctx, "replace-alone", l, sleepFor(*duration))
	if err != nil {
		return err
	}

	fmt.Println("neighbours alone:", alone.speed())
	if err := c.loseDisk(ctx); err != nil {
		return err
	}

	var seconds float64
	// The empty name means that no profiles are taken.
	beside, err := c.measure(ctx, "", l, func(ctx context.Context) (err error) {
		seconds, err = c.awaitReplica(ctx, keys)
		return err
	})
	if err != nil {
		return err
	}

	fmt.Printf("during a replacement of %.1f s: %s: %.2f times the p99\n",
		seconds, beside.speed(), beside[p99]/alone[p99])
	return c.recordReplacement("neighbours", sample{
		"seconds":   seconds,
		"p99 alone": alone[p99],
		"p99":       beside[p99],
	})
}

// loseDisk starts the first node again without its data. The node is stopped gracefully, so it
// hands over its leaderships, and the measurement includes no election.
func (c *cluster) loseDisk(ctx context.Context) error {
	if err := c.Members[0].Stop(ctx); err != nil {
		return err
	}
	return c.Rejoin(c.Members[0])
}

// awaitReplica returns the seconds until the first node is ready, which includes that its replicas
// vote. It then checks that the node has the keyspace's data.
func (c *cluster) awaitReplica(ctx context.Context, keys int) (seconds float64, err error) {
	// The timeout grows by a second for every 4 MiB of the keyspace.
	ctx, cancel := context.WithTimeout(ctx, 2*rig.Timeout+time.Duration(*replaceMiB)*time.Second/4)
	defer cancel()
	m, began := c.Members[0], time.Now()
	if err := m.WaitReady(ctx); err != nil {
		return 0, err
	}
	seconds = time.Since(began).Seconds()
	client, err := c.Connect("", "", rig.Default, m.Addr)
	if err != nil {
		return 0, err
	}
	defer client.Close()
	return seconds, checkServes(ctx, m, client, keys, *replaceMiB)
}

// checkServes returns nil if node m is back: it is ready, which includes that its replicas vote,
// and it has the last of the keys. mib is the size of all values.
func checkServes(ctx context.Context, m *rig.Member, client *clientv3.Client, keys, mib int) error {
	if _, err := m.Get(ctx, "/readyz"); err != nil {
		return err
	}
	// The read below is not proof enough, because a node without a replica could pass it on to
	// another node. So also require that the node's files hold nine tenths of the data.
	if diskMiB, err := meanDiskMiB(m); err != nil || diskMiB < float64(mib)*0.9 {
		return errors.Join(fmt.Errorf("node %d has only %.0f MiB on disk", m.ID, diskMiB), err)
	}
	r, err := client.Get(ctx, key(keys-1))
	if err == nil && r.Count != 1 {
		return errors.New("the last key is missing")
	}
	return err
}

func (c *cluster) recordReplacement(load string, figures sample) error {
	return record(
		subject{
			Scenario: "replace",
			Load:     load,
			Setting:  fmt.Sprint(*replaceMiB, " MiB"),
			System:   c.Server.Name,
		},
		figures,
	)
}
