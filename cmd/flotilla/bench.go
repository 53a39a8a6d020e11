package main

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

	"github.com/urfave/cli/v2"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/cmdline"
)

func benchCommand(sh *shell) *cli.Command {
	kind := func(name, usage string, reads float64) *cli.Command {
		return &cli.Command{
			Name: name, Usage: "load the keys of kv below bench/: " + usage,
			Flags: clientFlags(
				cmdline.Text("clients", "16", "`N` callers at a time"),
				cmdline.Text("value-size", "128", "`BYTES` of a value"),
				cmdline.Text("duration", "10s", "how long to measure, a `DURATION`"),
				cmdline.Text("keys", "1000", "`N` keys to work on"),
				cmdline.Text("groups", "all", "the groups to work on, `ID[,ID]`, or all"),
			),
			Action: cmdline.Action(func(ctx context.Context, s *cmdline.Settings) error {
				b := bench{
					sh: sh, name: name, reads: reads, clients: int(s.Number("clients", 1, 4096)), value: make([]byte, s.Bytes("value-size", 0, 1<<20)),
					duration: s.Duration("duration", time.Millisecond, 24*time.Hour), keys: int(s.Number("keys", 1, 1_000_000)), groups: readGroups(s),
				}
				return withClient(ctx, sh, s, b.run)
			}),
		}
	}
	return &cli.Command{
		Name: "bench", Usage: "measure keyspaces, etcds, or the plain key-value store",
		Subcommands: []*cli.Command{
			kind("put", "writes only", 0), kind("get", "linearizable reads only", 1), kind("mixed", "half writes, half linearizable reads", 0.5),
			benchKeyspacesCommand(sh), benchEtcdCommand(sh),
		},
	}
}

// readGroups reads --groups; nil means all.
func readGroups(s *cmdline.Settings) []uint64 {
	x := s.Find("groups")
	if slices.Contains(cmdline.SplitList(x.Value), "all") {
		return nil
	}
	readRequired(s, "groups")
	var ids []uint64
	for _, part := range s.Items(x) {
		id, err := strconv.ParseUint(part, 10, 64)
		if err != nil || id == 0 {
			s.Fault(x, "%q is neither all nor a list of data group ids", x.Value)
			return nil
		}
		ids = append(ids, id)
	}
	return ids
}

// bench is one measurement of kv.
type bench struct {
	sh       *shell
	name     string
	reads    float64 // share of reads
	clients  int
	value    []byte
	duration time.Duration
	keys     int
	groups   []uint64

	ops, errors atomic.Uint64
}

func (b *bench) run(_ context.Context, c connection) error {
	pool, err := b.prepare(c)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(c.base, b.duration)
	defer cancel()
	began := time.Now()
	var all latencies
	var wg sync.WaitGroup
	if b.sh.terminal {
		wg.Go(func() { b.progress(ctx) })
	}
	for i := range b.clients {
		wg.Go(func() { b.work(ctx, c, pool, uint64(i), &all) })
	}
	wg.Wait()
	took := time.Since(began)
	interrupted := c.base.Err()
	return cmp.Or(b.report(c, &all, took), interrupted) // what was measured until a signal is printed all the same
}

// prepare writes every key once, so that reads find something and the keys' groups are known.
func (b *bench) prepare(c connection) ([][]byte, error) {
	c.timeout = max(c.timeout, time.Minute) // for each key: there may be a million
	ctx, cancel := c.operation()
	defer cancel()
	if err := b.checkGroups(ctx, c); err != nil {
		return nil, err
	}
	for i := range b.value {
		b.value[i] = byte('a' + i%26)
	}
	pool, errs := make([][]byte, b.keys), make([]error, b.clients)
	var next atomic.Int64
	var wg sync.WaitGroup
	for w := range b.clients {
		wg.Go(func() {
			for i := int(next.Add(1)) - 1; i < b.keys && errs[w] == nil; i = int(next.Add(1)) - 1 {
				key := fmt.Appendf(nil, "bench/%06d", i)
				ctx, cancel := c.operation()
				r, err := c.Put(ctx, key, b.value)
				cancel()
				if errs[w] = err; err == nil && (b.groups == nil || slices.Contains(b.groups, uint64(r.Group))) {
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
		return nil, cmdline.Usagef("see: flotilla group list")("none of %d keys lies in groups %v", b.keys, b.groups)
	}
	return pool, nil
}

// checkGroups refuses groups that the cluster does not have.
func (b *bench) checkGroups(ctx context.Context, c connection) error {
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

// work is one of the --clients: it sends one request after the other.
func (b *bench) work(ctx context.Context, c connection, pool [][]byte, seed uint64, h *latencies) {
	random := rand.New(rand.NewPCG(seed, uint64(time.Now().UnixNano())))
	for ctx.Err() == nil {
		key := pool[random.IntN(len(pool))]
		began := time.Now()
		op, cancel := context.WithTimeout(c.base, c.timeout) // an operation under way at the end is finished
		var err error
		if random.Float64() < b.reads {
			_, err = c.Get(op, key)
		} else {
			_, err = c.Put(op, key, b.value)
		}
		cancel()
		if err != nil && c.base.Err() != nil {
			return // cut short by a signal: no fault of the cluster
		}
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			b.errors.Add(1)
			continue
		}
		h.add(time.Since(began))
		b.ops.Add(1)
	}
}

// progress shows the rate once a second until ctx ends.
func (b *bench) progress(ctx context.Context) {
	line := b.sh.progress()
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
		line.Works(fmt.Sprintf("%3ds  %7d ops/s  %d errors", second, now-last, b.errors.Load()))
		last = now
	}
}

func (b *bench) report(c connection, h *latencies, took time.Duration) error {
	rate := float64(h.total) / took.Seconds()
	p50, p99, slowest, failed := h.quantile(0.5), h.quantile(0.99), h.quantile(1), b.errors.Load()
	round := func(d time.Duration) time.Duration { return d.Round(10 * time.Microsecond) }
	t := newTable("bench", "ops", "ops/s", "p50", "p99", "max", "errors")
	t.row(b.name, h.total, fmt.Sprintf("%.0f", rate), round(p50), round(p99), round(slowest), failed)
	return b.sh.show(c.mode, t.String(), struct {
		Ops    uint64  `json:"ops"`
		Rate   float64 `json:"ops_per_second"`
		P50    float64 `json:"p50_ms"`
		P99    float64 `json:"p99_ms"`
		Max    float64 `json:"max_ms"`
		Errors uint64  `json:"errors"`
	}{h.total, math.Round(10*rate) / 10, ms(p50), ms(p99), ms(slowest), failed})
}

func ms(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
