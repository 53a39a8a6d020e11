package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/internal/workload"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var (
	replaceMiB  = flag.Int("replace-mib", 2048, "replace: MiB of values in the keyspace")
	replaceRate = flag.Int("replace-rate", 20, "replace: writes per second to each of ten neighbours")
)

// replacement times how long a node that has lost its disk takes to vote again in a large keyspace.
// It does so three times: beside neighbouring keyspaces whose latency it measures, on an idle
// cluster with the default rate of snapshots, and on an idle cluster with an unlimited rate.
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
// replacement.
func (c *cluster) replaceBesideNeighbours(ctx context.Context, keys int) error {
	// The clients avoid the first node, which will lose its disk.
	connect := func(names ...string) ([]*clientv3.Client, error) {
		return c.connectTo(c.Members[1:], names...)
	}
	l, err := c.tenants(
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

// loseDisk starts the first node again without its data. It hands its leaderships over first, so
// that no election is measured.
func (c *cluster) loseDisk(ctx context.Context) error {
	if err := c.Members[0].Stop(ctx); err != nil {
		return err
	}
	return c.Rejoin(c.Members[0])
}

// awaitReplica returns the time until the first node is ready, and checks that it has the
// keyspace then.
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
	return seconds, serves(ctx, m, client, keys, *replaceMiB)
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
