package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/util/latency"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var (
	growthSizes   = flag.String("sizes", "150000,1500000", "growth: numbers of keys, each at least four times the one before")
	growthPuts    = flag.Int("growth-puts", 600_000, "growth: single puts whose bytes are counted at each size: no more than it has keys, but enough for four flushes")
	growthClients = flag.Int("growth-clients", 1000, "growth: clients that make those puts")
)

// minGrowthSize is the least number of keys in -sizes. The measurements themselves add about that
// many keys, so they would overshoot a smaller size.
const minGrowthSize = 100_000

// These are the names of the three figures that growth measures. A sample maps each name to
// its value.
const (
	grownBytes   = "bytes written per node and put"
	grownSlowest = "slowest put, ms"
	grownRestart = "restart after kill -9, ms"
)

// growingCluster is a cluster that is being filled with new random keys. keys counts them, and
// value is the value of each.
type growingCluster struct {
	*cluster
	keys  atomic.Int64
	value string
}

// growth measures the costs that could rise with the number of keys, for flotilla and for etcd (the
// two systems). It grows a cluster through the sizes of -sizes, and at each size takes three
// figures: the bytes written to disk for a put, the slowest put, and the time of a restart.
//
// A flotilla keyspace gathers changes in memory, and flushes them to its file from time to time.
// Both the bytes and the restart depend on the time since the last flush. So the bytes are counted
// from one flush to a later one, and a node is killed just before a flush.
//
// The whole measurement is repeated -rounds times. Measuring adds keys, so a size cannot be
// measured twice in one cluster. Each round therefore starts a new cluster of each system.
func growth(ctx context.Context) error {
	sizes, err := parseGrowthSizes()
	if err != nil {
		return err
	}

	// samples[step][i] has one sample for each round, of systems[i] at sizes[step].
	samples := make([][2][]sample, len(sizes))
	for turn := range 2 * *rounds {
		// Each system goes first in every other round.
		order := [...]int{0, 1, 1, 0}
		i := order[turn%len(order)]
		err := growThrough(ctx, systems[i], sizes, func(step int, s sample) error {
			samples[step][i] = append(samples[step][i], s)
			return record(
				subject{
					Scenario: "growth",
					Load:     fmt.Sprint(sizes[step], " keys"),
					System:   systems[i].Name,
				},
				samples[step][i]...,
			)
		})
		if err != nil {
			return fmt.Errorf("%s: %w", systems[i].Name, err)
		}
	}

	fmt.Println("| median | keys | flotilla | etcd |\n|---|--:|--:|--:|")
	for _, name := range []string{grownBytes, grownSlowest, grownRestart} {
		for step, both := range samples {
			fmt.Printf("| %s | %d | %s | %s |\n",
				name, sizes[step], growthCell(both[0], name), growthCell(both[1], name))
		}
	}
	return nil
}

func parseGrowthSizes() (sizes []int64, err error) {
	if min(*growthPuts, *growthClients) < 1 {
		return nil, errors.New("-growth-puts and -growth-clients must be positive")
	}
	minSize := int64(minGrowthSize)
	for text := range strings.SplitSeq(*growthSizes, ",") {
		size, err := strconv.ParseInt(text, 10, 32)
		if err != nil || size < minSize {
			return nil, fmt.Errorf("-sizes: %q must be a number of at least %d", text, minSize)
		}
		sizes, minSize = append(sizes, size), 4*size
	}
	return sizes, nil
}

// growthCell returns the median of the figure name over samples, as text for the table.
func growthCell(samples []sample, name string) string {
	var values []float64
	for _, s := range samples {
		values = append(values, s[name])
	}
	return fmt.Sprintf("%.1f", latency.Quantile(values, 0.5))
}

// growThrough starts a cluster of the system, grows it through all sizes, and reports a sample
// for each.
func growThrough(ctx context.Context, system *rig.Program, sizes []int64, report func(step int, s sample) error) error {
	o := options(system)
	// Estimate the data at the largest size, with 128 bytes for each key beside its value.
	mib := int(sizes[len(sizes)-1] * int64(*valueBytes+128) >> 20)
	if system == rig.Etcd {
		o.Flags = append(o.Flags, "--quota-backend-bytes", fmt.Sprint(ampleQuota(mib)))
	}

	return withCluster(ctx, o, func(ctx context.Context, c *cluster) error {
		if _, err := c.prepareFill(ctx, mib); err != nil {
			return err
		}
		g := &growingCluster{cluster: c, value: randomValue(*valueBytes)}
		for step, size := range sizes {
			s, err := g.measureAt(ctx, size)
			if err != nil {
				return fmt.Errorf("%d keys: %w", size, err)
			}
			if err := report(step, s); err != nil {
				return err
			}
		}
		return nil
	})
}

// measureAt grows the cluster to size keys, and takes the three figures there. It adds most keys in
// batches, which are not measured. The measured single puts come last: half of them before the size
// is reached, and half after it.
func (g *growingCluster) measureAt(ctx context.Context, size int64) (sample, error) {
	s := sample{}
	// half is the number of single puts on each side of size.
	half := min(size, int64(*growthPuts)) / 2
	if g.Server == rig.Etcd {
		half /= 6 // etcd flushes ten times a second, so fewer puts cover enough flushes.
	}
	if err := g.fillTo(ctx, size-half); err != nil {
		return nil, err
	}

	// A cycle is the time from one flush of a node to its next. Bytes are counted over whole
	// cycles, so the puts go on until each node has had enough of them.
	cycles := make(flushCycles, g.Nodes)
	var err error
	s[grownSlowest], err = g.putUntil(ctx, func() (bool, error) {
		err := cycles.observe(g)
		return g.keys.Load() >= size+half && cycles.enough(), err
	})
	if err != nil {
		return nil, err
	}

	s[grownBytes], err = cycles.bytesPerPut()
	if err != nil {
		return nil, err
	}
	s[grownRestart], err = g.timeRestart(ctx, cycles)
	return s, err
}

// growthKey returns a key for the number n. The keys sort as their numbers do.
func growthKey(n uint64) string { return fmt.Sprintf("%sobjects/%016x", loadPrefix, n) }

// fillTo adds random keys in large transactions, until there are about that many.
func (g *growingCluster) fillTo(ctx context.Context, keys int64) error {
	// A transaction stays below etcd's limit of 128 operations, and has about 512 KiB of values at
	// most. 16 transactions run at the same time.
	const maxOps, maxBytes = 125, 512 << 10
	batch := min(maxOps, 1+maxBytes/(len(g.value)+1))
	return inParallel(int(keys-g.keys.Load())/batch, 16, func(i int) error {
		ops := make([]clientv3.Op, batch)
		for j := range ops {
			ops[j] = clientv3.OpPut(growthKey(rand.Uint64()), g.value)
		}
		g.keys.Add(int64(batch))
		return rig.Eventually(ctx, func(ctx context.Context) error {
			_, err := g.pool.of(i).Txn(ctx).Then(ops...).Commit()
			return err
		})
	})
}

func (g *growingCluster) put(ctx context.Context, client int) error {
	_, err := g.pool.of(client).Put(ctx, growthKey(rand.Uint64()), g.value)
	g.keys.Add(1)
	return err
}

// putUntil has all clients put keys at full speed, until done, which it polls, returns true. It
// returns the longest latency of a put in milliseconds.
func (g *growingCluster) putUntil(ctx context.Context, done func() (bool, error)) (slowest float64, err error) {
	r, err := g.pool.customLoad(*growthClients, 0, g.put).play(ctx, func(ctx context.Context) error {
		for {
			enough, err := done()
			if enough || err != nil || !testbed.Sleep(ctx, 20*time.Millisecond) {
				return errors.Join(err, ctx.Err())
			}
		}
	})
	return inMs(r.All.Max), err
}

// timeRestart kills a follower just before its next flush is expected, when it has the most log to
// replay. It returns the milliseconds from the follower's start until it is ready and has answered
// a linearizable read.
func (g *growingCluster) timeRestart(ctx context.Context, cycles flushCycles) (float64, error) {
	leader, err := g.leader(ctx)
	if err != nil {
		return 0, err
	}

	i := (leader + 1) % g.Nodes
	m := g.Members[i]
	// mostPuts is the highest number of puts seen between two flushes of the follower. Put until
	// nine tenths of that number have been made since its last flush. If that moment is missed
	// again and again, stop after three times mostPuts.
	mostPuts := cycles[i].mostPuts
	from := g.keys.Load()
	_, err = g.putUntil(ctx, func() (bool, error) {
		err := cycles.observe(g)
		keys := g.keys.Load()
		flushIsNear := keys-cycles[i].last.keys >= mostPuts*9/10
		waitedEnough := keys-from >= 3*mostPuts
		return flushIsNear || waitedEnough, err
	})
	if err := errors.Join(err, m.Kill()); err != nil {
		return 0, err
	}

	began := time.Now()
	if err := m.Start(); err != nil {
		return 0, err
	}

	// g.Wait returns once the restarted node has answered a read.
	err = errors.Join(g.Wait(ctx), rig.Eventually(ctx, func(ctx context.Context) (err error) {
		// Also wait for /readyz, because until then the node may pass reads on to another node.
		if g.Server == rig.Flotilla {
			_, err = m.Get(ctx, "/readyz")
		}
		return err
	}))
	return msSince(began), err
}
