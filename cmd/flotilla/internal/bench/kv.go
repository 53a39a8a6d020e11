package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/shell"
)

// ReadGroups returns the group ids in --groups, or nil if the flag says "all". An invalid value is
// recorded as an error in s.
func ReadGroups(s *cmdline.Settings) []uint64 {
	x := s.Find("groups")
	if slices.Contains(cmdline.SplitList(x.Value), "all") {
		return nil
	}
	shell.ReadRequired(s, "groups")
	var ids []uint64
	for _, part := range s.Items(x) {
		id, err := strconv.ParseUint(part, 10, 64)
		if err != nil || id == 0 {
			s.Invalid(x, "%q is neither all nor a list of data group ids", x.Value)
			return nil
		}
		ids = append(ids, id)
	}
	return ids
}

// kvBench is one run of "bench put", "bench get" or "bench mixed" against kv, the simple store that
// is separate from the keyspaces.
//
// The run first writes all keys once (prepare). Those that lie in the chosen groups form the pool.
// Then each client reads or writes random keys of the pool, one request at a time, until the
// duration has passed (work). Finally report prints the rate and the latencies.
//
// name is the benchmark's name in the report, value is what each write stores, and keys is the
// number of keys. groups is nil if all groups are chosen. ops and errors count the requests that
// have succeeded and failed.
type kvBench struct {
	sh       *shell.Shell
	name     string
	reads    float64 // the fraction of requests that are reads, from 0 to 1
	clients  int
	value    []byte
	duration time.Duration
	keys     int
	groups   []uint64

	ops, errors atomic.Uint64
}

func (b *kvBench) run(_ context.Context, c connect.Connection) error {
	pool, err := b.prepare(c)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(c.BaseCtx, b.duration)
	defer cancel()
	began := time.Now()
	var all latencies
	var wg sync.WaitGroup
	if b.sh.Terminal {
		wg.Go(func() { b.progress(ctx) })
	}

	for i := range b.clients {
		wg.Go(func() { b.work(ctx, c, pool, uint64(i), &all) })
	}
	wg.Wait()
	took := time.Since(began)
	// c.BaseCtx ends only when the user sends a signal.
	interrupted := c.BaseCtx.Err()
	// After a signal, still print what was measured.
	return cmp.Or(b.report(c, &all, took), interrupted)
}

// prepare writes every key once, so that reads find something and the keys' groups are known. It
// returns the keys that lie in the chosen groups.
func (b *kvBench) prepare(c connect.Connection) ([][]byte, error) {
	// Raise the timeout to at least a minute. Each write below gets that timeout anew, because
	// there may be a million keys.
	c.Timeout = max(c.Timeout, time.Minute)
	ctx, cancel := c.OperationContext()
	defer cancel()
	if err := b.checkGroups(ctx, c); err != nil {
		return nil, err
	}

	for i := range b.value {
		b.value[i] = byte('a' + i%26)
	}
	pool := make([][]byte, b.keys)
	errs := make([]error, b.clients)
	var next atomic.Int64
	var wg sync.WaitGroup
	for w := range b.clients {
		wg.Go(func() {
			// The workers take the keys from a shared counter. Each stops at its first error.
			for i := int(next.Add(1)) - 1; i < b.keys && errs[w] == nil; i = int(next.Add(1)) - 1 {
				key := fmt.Appendf(nil, "bench/%06d", i)
				ctx, cancel := c.OperationContext()
				r, err := c.Put(ctx, key, b.value)
				cancel()
				errs[w] = err
				if err == nil && (b.groups == nil || slices.Contains(b.groups, uint64(r.Group))) {
					pool[i] = key
				}
			}
		})
	}

	wg.Wait()
	pool = slices.DeleteFunc(pool, func(k []byte) bool { return k == nil })
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	if len(pool) == 0 {
		// Usagef takes the hint, and returns a function that formats the error.
		return nil, cmdline.Usagef("see: flotilla group list")("none of %d keys lies in groups %v", b.keys, b.groups)
	}
	return pool, nil
}

// checkGroups returns an error if --groups names a group that the cluster does not have.
func (b *kvBench) checkGroups(ctx context.Context, c connect.Connection) error {
	if b.groups == nil {
		return nil
	}
	st, err := c.Status(ctx)
	if err != nil {
		return err
	}
	for _, id := range b.groups {
		if !slices.ContainsFunc(st.Groups, func(g client.GroupStatus) bool { return uint64(g.ID) == id }) {
			return cmdline.Usagef("see: flotilla group list")("there is no data group %d", id)
		}
	}
	return nil
}

// work runs one client, which sends one request after the other until ctx ends. It adds the latency
// of each successful request to times.
func (b *kvBench) work(ctx context.Context, c connect.Connection, pool [][]byte, seed uint64, times *latencies) {
	random := rand.New(rand.NewPCG(seed, uint64(time.Now().UnixNano())))
	for ctx.Err() == nil {
		key := pool[random.IntN(len(pool))]
		began := time.Now()
		// ctx ends with the run, and c.BaseCtx only with a signal. Use the latter, so that a
		// request in flight at the end of the run can finish.
		op, cancel := context.WithTimeout(c.BaseCtx, c.Timeout)
		var err error
		if random.Float64() < b.reads {
			_, err = c.Get(op, key)
		} else {
			_, err = c.Put(op, key, b.value)
		}

		cancel()
		if err != nil && c.BaseCtx.Err() != nil {
			return // A signal cut the request short, which is no failure of the cluster.
		}
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			b.errors.Add(1)
			continue
		}
		times.add(time.Since(began))
		b.ops.Add(1)
	}
}

// progress shows the rate once a second until ctx ends.
func (b *kvBench) progress(ctx context.Context) {
	line := b.sh.Progress()
	defer line.End()
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for last, second := uint64(0), 1; ; second++ {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		now := b.ops.Load()
		line.Working(fmt.Sprintf("%3ds  %7d ops/s  %d errors", second, now-last, b.errors.Load()))
		last = now
	}
}

func (b *kvBench) report(c connect.Connection, times *latencies, took time.Duration) error {
	rate := float64(times.total) / took.Seconds()
	p50 := times.quantile(0.5)
	p99 := times.quantile(0.99)
	slowest := times.quantile(1)
	failed := b.errors.Load()
	round := func(d time.Duration) time.Duration { return d.Round(10 * time.Microsecond) }
	t := shell.NewTable("bench", "ops", "ops/s", "p50", "p99", "max", "errors")
	t.Row(b.name, times.total, fmt.Sprintf("%.0f", rate), round(p50), round(p99), round(slowest), failed)
	return b.sh.Show(c.Mode, t.String(), struct {
		Ops    uint64  `json:"ops"`
		Rate   float64 `json:"ops_per_second"`
		P50    float64 `json:"p50_ms"`
		P99    float64 `json:"p99_ms"`
		Max    float64 `json:"max_ms"`
		Errors uint64  `json:"errors"`
	}{times.total, math.Round(10*rate) / 10, ms(p50), ms(p99), ms(slowest), failed})
}

func ms(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
