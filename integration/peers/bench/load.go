package bench

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"runtime"
	"runtime/debug"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"flotilla/integration/peers/system"
	"flotilla/internal/util/latency"
	"flotilla/internal/util/syncutil"
)

// This file sends the requests of a load, and measures them. For example, under the shape
// "write/clients=16", 16 clients each write to a key of their own again and again. The cluster's
// nodes all run in this process.

// sample holds the figures of one measurement, by name. Besides rate and latency, it has the costs
// per request, such as CPU time and syncs.
type sample map[string]float64

// The names of the figures that are compared.
const (
	rateName     = "ops/s"
	p50Name      = "p50 ms"
	p99Name      = "p99 ms"
	cpuName      = "CPU µs"
	idleCPUName  = "% of a core"
	switchesName = "switches"
)

// keptLatencies bounds the number of latencies that all clients of a load keep in memory. The
// clients share a heap with the nodes. Millions of latencies would enlarge that heap, and so make
// garbage collections rarer than they are in real use.
const keptLatencies = 1 << 16

// client owns one key and has one request under way at a time.
type client struct {
	cluster     system.Cluster
	node, group int
	key         uint64
	lastWrite   []byte // the latest write: the key, followed by the value
	// took has the latencies of a random sample of the requests, in milliseconds. Its capacity is
	// the size of that sample.
	took     []float64
	requests int
	retries  int
}

// client returns client number n of a load. It talks to the leader of its group, or to a follower
// if the shape asks for that.
func (j *job) client(s shape, n int) *client {
	c := &client{
		cluster: j.cluster,
		key:     uint64(n),
		group:   n % s.Busy,
		// job.measureWake needs room for two latencies.
		took: make([]float64, 0, max(2, keptLatencies/s.Clients)),
	}
	c.node = j.leaders[c.group]
	if s.Kind == kindFollower {
		c.node = (c.node + 1) % system.Nodes
	}
	return c
}

func (j *job) clients(s shape) (clients []*client) {
	for n := range s.Clients {
		clients = append(clients, j.client(s, n))
	}
	return clients
}

// write gives the key a new value.
func (c *client) write(ctx context.Context) error {
	command := make([]byte, system.CommandBytes)
	binary.BigEndian.PutUint64(command, c.key)
	binary.BigEndian.PutUint64(command[system.KeyBytes:], rand.Uint64())
	c.lastWrite = command
	return c.timed(ctx, func() error { return c.cluster.Write(ctx, c.node, c.group, command) })
}

// read fails unless the key has the value that was written last.
func (c *client) read(ctx context.Context) error {
	var value []byte
	err := c.timed(ctx, func() (err error) {
		value, err = c.cluster.Read(ctx, c.node, c.group, c.lastWrite[:system.KeyBytes])
		return err
	})
	if err == nil && !bytes.Equal(value, c.lastWrite[system.KeyBytes:]) {
		return fmt.Errorf("key %d lacks its last acknowledged value", c.key)
	}
	return err
}

// timed repeats request until it succeeds, and records how long that took in all.
func (c *client) timed(ctx context.Context, request func() error) error {
	began := time.Now()
	for err := request(); err != nil; err = request() {
		c.retries++
		if syncutil.Sleep(ctx, 10*time.Millisecond) != nil {
			return err
		}
	}
	c.record(1000 * time.Since(began).Seconds())
	return nil
}

// record counts a request. Each has the same chance to be in c.took at the end (reservoir
// sampling).
func (c *client) record(ms float64) {
	c.requests++
	if len(c.took) < cap(c.took) {
		c.took = append(c.took, ms)
	} else if i := rand.IntN(c.requests); i < len(c.took) {
		c.took[i] = ms
	}
}

// drive has all clients repeat op for the duration d. Each calls op at least once, so a d of 0
// means exactly once.
func drive(ctx context.Context, clients []*client, d time.Duration, op func(*client, context.Context) error) error {
	all, ctx := errgroup.WithContext(ctx)
	began := time.Now()
	for _, c := range clients {
		c.took, c.requests, c.retries = c.took[:0], 0, 0
		all.Go(func() error {
			// Clients that shared a context would contend for its locks.
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			for {
				if err := op(c, ctx); err != nil || time.Since(began) >= d {
					return err
				}
			}
		})
	}
	return all.Wait()
}

// measureLoad measures one shape. It runs the load for a while to warm up, then measures it, and
// finally checks that each client's last write can be read.
func (j *job) measureLoad(ctx context.Context, s shape) (sample, error) {
	clients, op := j.clients(s), (*client).write
	// Each client first writes its key once, so that it has something to read.
	if s.Kind == kindRead {
		if err := drive(ctx, clients, 0, op); err != nil {
			return nil, err
		}
		op = (*client).read
	}
	if err := drive(ctx, clients, j.warmUpTime(), op); err != nil {
		return nil, err
	}

	var err error
	costs, seconds := j.costs(func() { err = drive(ctx, clients, j.Time, op) })
	if err != nil {
		return nil, err
	}

	var took []float64
	var ops float64
	result := sample{}
	for _, c := range clients {
		took = append(took, c.took...)
		ops += float64(c.requests)
		result["retries"] += float64(c.retries)
	}

	result[rateName] = ops / seconds
	result[p50Name] = latency.Quantile(took, 0.5)
	result[p99Name] = latency.Quantile(took, 0.99)
	for name, n := range costs {
		result[name] = n / ops
	}
	return result, drive(ctx, clients, 0, (*client).read)
}

// measureWake measures what it costs to wake a sleeping group. It compares the first write to each
// idle group with a second one right after it.
func (j *job) measureWake(ctx context.Context, s shape) (sample, error) {
	var first, second []float64
	for n := range s.Busy {
		c := j.client(s, n)
		for range 2 {
			if err := c.write(ctx); err != nil {
				return nil, err
			}
		}
		first = append(first, c.took[0])
		second = append(second, c.took[1])
	}
	asleep := latency.Quantile(first, 0.5)
	awake := latency.Quantile(second, 0.5)
	return sample{"first p50 ms": asleep, "second p50 ms": awake, "ratio": asleep / awake}, nil
}

// measureIdle measures what the cluster costs while it gets no requests. The figure "birth s" is
// how long the cluster took to start.
func (j *job) measureIdle() sample {
	debug.FreeOSMemory() // Otherwise the start's garbage would be collected during the measurement.
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	costs, seconds := j.costs(func() { time.Sleep(j.Idle) })
	result := sample{
		// One percent of a core is 10,000 µs in each second.
		idleCPUName:  costs[cpuName] / seconds / 1e4,
		"goroutines": float64(runtime.NumGoroutine()),
		"birth s":    j.startDuration.Seconds(),
		"heap MiB":   float64(m.HeapAlloc) / (1 << 20),
		"held MiB":   float64(m.Sys-m.HeapReleased) / (1 << 20),
	}
	for _, name := range []string{"sent B", "frames", "syncs"} {
		if n, counted := costs[name]; counted {
			result[name+"/s"] = n / seconds
		}
	}
	return result
}

// costs runs f, and returns the resources that were used meanwhile and the time that f took. The
// resources are those of the process (usage) and the cluster's own counters, such as syncs.
func (j *job) costs(f func()) (costs sample, seconds float64) {
	counted := j.cluster.Counters()
	before := usage()
	began := time.Now()
	f()
	seconds, costs = time.Since(began).Seconds(), usage()
	for name, n := range before {
		costs[name] -= n
	}
	for name, n := range j.cluster.Counters() {
		costs[name] = float64(n - counted[name])
	}
	return costs, seconds
}

func usage() sample {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // it fails only for invalid arguments
	return sample{
		cpuName: float64(u.Utime.Nano()+u.Stime.Nano()) / 1000,
		// The kernel switches when a thread goes to sleep, or when it is preempted.
		switchesName: float64(u.Nvcsw + u.Nivcsw),
		"allocs":     float64(m.Mallocs),
		"alloc B":    float64(m.TotalAlloc),
	}
}
