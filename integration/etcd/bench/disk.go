package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"math"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"

	clientv3 "go.etcd.io/etcd/client/v3"
)

var (
	diskMiB     = flag.Int("disk-mib", 1638, "disk: MiB of values that are put")
	fillValue   = flag.Int("fill-value", 8192, "disk, replace: bytes of a value")
	fillClients = flag.Int("fill-clients", 64, "disk, replace: clients that put")
	// etcd removes old logs after 30 s. The default of quietFor is longer, so that the disk space
	// is measured after that removal.
	quietFor = flag.Duration("still", 35*time.Second, "disk: time without writes to the disk after which the nodes count as done")
)

// disk is the scenario that compares how flotilla and etcd, the two systems, use the disk. For each
// system it starts a new cluster, puts new keys, and waits until the nodes have stopped writing. It
// then prints three amounts for each node:
//   - "put" is the size of the keys and values that the clients have sent.
//   - "written" is what the node has given the disk to write, as the kernel counts it.
//   - "kept" is the disk space that the node's files take.
//
// For example, if 100 MiB were put and a node has written 250 MiB, it has written 2.5 bytes per
// byte put.
func disk(ctx context.Context) error {
	fmt.Println("| each node | puts/s | MiB put | MiB written | written per byte put | MiB on disk: at most | in the end | kept per byte put |")
	fmt.Println("|---|---|---|---|---|---|---|---|")
	for _, system := range systems {
		o := options(system)
		if system == rig.Etcd {
			o.Flags = append(o.Flags, "--quota-backend-bytes", strconv.FormatInt(ampleQuota(*diskMiB), 10))
		}
		if err := withCluster(ctx, o, fillDisk); err != nil {
			return fmt.Errorf("%s: %w", system.Name, err)
		}
	}
	return nil
}

// ampleQuota returns a quota in bytes that the given MiB of values do not reach: four times their
// size, and at least the 2 GiB that both systems have by default.
func ampleQuota(mib int) int64 { return max(2<<30, 4*int64(mib)<<20) }

// fillDisk puts as many MiB of values into c as the flag -disk-mib says. It prints the result as a
// row of the table, and records it for the JSON report.
func fillDisk(ctx context.Context, c *cluster) error {
	keys, err := c.prepareFill(ctx, *diskMiB)
	if err != nil {
		return err
	}

	before, err := c.usage()
	if err != nil {
		return err
	}

	var rate float64
	peak, err := peakDuring(time.Second, c.meanDiskMiB, func() (err error) {
		rate, err = c.putKeys(ctx, 0, keys)
		if err != nil {
			return err
		}
		// Writes that the puts have caused may come after the last put.
		_, err = c.awaitDiskIdle(ctx)
		return err
	})
	if err != nil {
		return err
	}

	after, usageErr := c.usage()
	kept, keptErr := c.meanDiskMiB()
	if err := errors.Join(usageErr, keptErr, wantKeys(ctx, c.root, keys)); err != nil {
		return err
	}

	put := float64(keys) * float64(len(key(0))+*fillValue) / (1 << 20)
	wrote := (after.writtenMiB - before.writtenMiB) / float64(c.Nodes)
	if wrote < put {
		return fmt.Errorf("the kernel counted %.1f MiB of writes for %.1f MiB put: -dir must be on a disk", wrote, put)
	}

	fmt.Printf("| %s | %.0f | %.0f | %.0f | %.2f | %.0f | %.0f | %.2f |\n",
		c.Server.Name, rate, put, wrote, wrote/put, peak, kept, kept/put)
	return record(subject{Scenario: "disk", System: c.Server.Name},
		sample{
			rateName:           rate,
			"put MiB":          put,
			"written MiB":      wrote,
			"most MiB on disk": peak,
			"MiB on disk":      kept,
		})
}

// prepareFill gives flotilla a quota that suffices for mib MiB of values; etcd gets its quota as a
// flag at the start. prepareFill also connects the clients. It returns the number of keys whose
// values add up to mib MiB.
func (c *cluster) prepareFill(ctx context.Context, mib int) (keys int, err error) {
	if c.Server == rig.Flotilla {
		_, err := c.Admin(ctx, "keyspace", "quota", rig.Default, fmt.Sprint(ampleQuota(mib)>>20, "MiB"))
		if err != nil {
			return 0, err
		}
	}
	return max(1, mib<<20 / *fillValue), c.connectLoad(ctx)
}

// putKeys puts the keys with the numbers first to end-1, one in each request. It returns the number
// of puts per second.
func (c *cluster) putKeys(ctx context.Context, first, end int) (perSecond float64, err error) {
	value, began := randomValue(*fillValue), time.Now()
	// taken counts the keys that the clients have claimed.
	var taken atomic.Int64
	err = inParallel(*fillClients, *fillClients, func(client int) error {
		for {
			i := first + int(taken.Add(1)) - 1
			if i >= end {
				return nil
			}
			attempt, cancel := context.WithTimeout(ctx, rig.Timeout)
			_, err := c.pool.of(client).Put(attempt, key(i), value)
			cancel()
			if err != nil {
				taken.Store(int64(end)) // This stops the other clients.
				return fmt.Errorf("put key %d: %w", i, err)
			}
		}
	})
	return float64(end-first) / time.Since(began).Seconds(), err
}

// wantKeys returns an error unless exactly the given number of keys begin with loadPrefix.
func wantKeys(ctx context.Context, kv clientv3.KV, keys int) error {
	ctx, cancel := context.WithTimeout(ctx, rig.Timeout)
	defer cancel()
	r, err := kv.Get(ctx, loadPrefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	if err == nil && r.Count != int64(keys) {
		return fmt.Errorf("%d keys in place of %d", r.Count, keys)
	}
	return err
}

// awaitDiskIdle waits until the nodes have written less than 1 MiB for the duration of the flag
// -still (quietFor). It returns how long they kept writing before that.
func (c *cluster) awaitDiskIdle(ctx context.Context) (busy time.Duration, err error) {
	const negligibleMiB, maxWait = 1, 10 * rig.Timeout
	before, err := c.usage()
	began := time.Now()
	// busy is the time from the start to the latest moment at which another MiB had been written.
	// Each such moment extends the wait.
	for err == nil && time.Since(began) < busy+*quietFor && testbed.Sleep(ctx, 100*time.Millisecond) {
		var now usage
		now, err = c.usage()
		if math.Abs(now.writtenMiB-before.writtenMiB) >= negligibleMiB {
			before, busy = now, time.Since(began)
		}
		if busy > maxWait {
			return busy, fmt.Errorf("the nodes still write %v after the last request", maxWait)
		}
	}
	return busy, errors.Join(err, ctx.Err())
}

func (c *cluster) meanDiskMiB() (float64, error) { return meanDiskMiB(c.Members...) }

// meanDiskMiB returns the disk space that a node's files take, as the mean over the nodes.
func meanDiskMiB(nodes ...*rig.Member) (mean float64, err error) {
	for _, m := range nodes {
		mib, err := folderMiB(m.Data)
		if err != nil {
			return 0, err
		}
		mean += mib / float64(len(nodes))
	}
	return mean, nil
}

func folderMiB(path string) (mib float64, err error) {
	err = filepath.Walk(path, func(_ string, info fs.FileInfo, err error) error {
		if err == nil {
			// Count the allocated blocks, which have 512 bytes each, so that holes do not count.
			mib += float64(info.Sys().(*syscall.Stat_t).Blocks*512) / (1 << 20)
		} else if !errors.Is(err, fs.ErrNotExist) { // The node removes files during the walk.
			return err
		}
		return nil
	})
	return mib, err
}

// peakDuring runs work, and calls gauge at each interval and once more when work has ended. It
// returns the highest value that gauge has returned.
//
// After an error of gauge, it makes no further calls of gauge, but still waits for work.
func peakDuring(interval time.Duration, gauge func() (float64, error), work func() error) (peak float64, err error) {
	done := make(chan error, 1)
	go func() { done <- work() }()
	for {
		select {
		case <-time.After(interval):
			now, gaugeErr := gauge()
			peak = max(peak, now)
			if gaugeErr != nil {
				return peak, errors.Join(<-done, gaugeErr)
			}
		case workErr := <-done:
			if workErr != nil {
				return peak, workErr
			}
			now, gaugeErr := gauge()
			return max(peak, now), gaugeErr
		}
	}
}
