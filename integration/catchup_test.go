//go:build e2e

package integration

import (
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	"flotilla/internal/testutil/poll"
	"flotilla/internal/util/latency"
)

var stateMiB = flag.Int("state-mib", 4, "what is written while a node is down in TestCatchUpBySnapshot; 1024 is the long run, which checks the limits")

// TestCatchUpBySnapshot: a follower that was down while much was written gets a snapshot under
// load. In the long run the transfer takes bounded memory. With -timing, nobody is elected and
// commits stay fast.
func TestCatchUpBySnapshot(t *testing.T) {
	long := *stateMiB >= 1024
	flags := []string{"--groups", "1"}
	if !long {
		flags = append(flags, "--snapshot-threshold", "1MiB")
	}

	c := startCluster(t, flags...)
	leader := c.leaderOf(t, 1)
	victim := leader%c.Size() + 1
	c.Kill(victim)
	stores := c.storesWithout(t, victim)
	began := time.Now()
	c.write(t, stores, *stateMiB<<10)
	t.Logf("%d MiB written in %v", *stateMiB, time.Since(began).Round(time.Second))
	began = time.Now()
	if long {
		c.settleSnapshots(t, victim)
	} else {
		c.writeUntilCompacted(t, stores[0], victim)
	}

	t.Logf("snapshots settled after another %v", time.Since(began).Round(time.Second))

	// A chosen leader stays. Otherwise placement may hand the group to the node that returns, which
	// raises the term.
	_, err := c.Command("group", "transfer", "1", strconv.Itoa(leader))
	must(t, err)
	c.leaderNow(t, 0) // the victim may have led group 0
	before := c.status(t, leader)
	load := newSteadyLoad(t.Context(), stores)
	pause(t, 10*time.Second, long)
	quiet := load.take()
	leaderRSS := c.rss(t, leader)

	must(t, c.Start(victim))
	var sender, receiver peak
	part := filepath.Join(c.DataDir(victim), "recv", "*.part")
	began = time.Now()
	arrived := time.Duration(0)
	timeout := waitTimeout * time.Duration(1+*stateMiB/100)
	poll.Every(20*time.Millisecond).For(timeout).Until(t, "a snapshot is installed", func() bool {
		sender.add(c.rss(t, leader) - leaderRSS)
		if staged, _ := filepath.Glob(part); len(staged) > 0 {
			receiver.add(c.rss(t, victim))
			arrived = time.Since(began)
		}
		n, err := c.Metric(victim, "flotilla_snapshot_installed_total")
		return err == nil && n >= 1
	})

	during := load.take()
	t.Logf("transfer of %v, installed after %v",
		arrived.Round(time.Millisecond), time.Since(began).Round(time.Millisecond))
	load.stop()
	c.caughtUp(t, victim)
	after := c.status(t, leader)
	for i, g := range before.Groups {
		if after.Groups[i].Term != g.Term {
			missedTiming(t, "group %d: term %d, %d before: there was an election", g.ID, after.Groups[i].Term, g.Term)
		}
	}

	t.Logf("writes: p99 %v of %d before, %v of %d during; memory of the sender at most %d MiB more, of the receiver %d to %d MiB while receiving",
		latency.Quantile(quiet, 0.99), len(quiet), latency.Quantile(during, 0.99), len(during),
		sender.maximum>>20, receiver.minimum>>20, receiver.maximum>>20)
	if long {
		if latency.Quantile(during, 0.99) > 2*latency.Quantile(quiet, 0.99) {
			missedTiming(t, "p99 of writes more than doubled")
		}
		if sender.maximum > 64<<20 || receiver.maximum-receiver.minimum > 64<<20 {
			t.Errorf("a transfer takes more than 64 MiB")
		}
	}
}

// write writes n keys with values of 1 KiB.
func (c *testCluster) write(t *testing.T, stores []Store, n int) {
	t.Helper()
	value := make([]byte, 1000)
	var wg sync.WaitGroup
	const writers = 128
	failed := make(chan error, writers)
	for w := range writers {
		wg.Go(func() {
			for i := w; i < n; i += writers {
				ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
				_, err := stores[w%len(stores)].Put(ctx, fmt.Sprintf("bulk-%012d", i), value, nil)
				cancel()
				if err != nil {
					failed <- err
					return
				}
			}
		})
	}
	wg.Wait()
	close(failed)
	must(t, <-failed)
}

// settleSnapshots waits until no node other than except makes snapshots any more.
func (c *testCluster) settleSnapshots(t *testing.T, except int) {
	t.Helper()
	last, unchangedSince := -1.0, time.Now()
	for time.Since(unchangedSince) < 3*time.Second {
		made := 0.0
		for id := 1; id <= c.Size(); id++ {
			if id == except {
				continue
			}
			n, err := c.Metric(id, "flotilla_snapshot_made_total")
			must(t, err)
			made += n
			staged, _ := filepath.Glob(filepath.Join(c.DataDir(id), "snap", "*", "*.tmp"))
			if len(staged) > 0 {
				unchangedSince = time.Now() // one is being written
			}
		}
		if made != last {
			last, unchangedSince = made, time.Now()
		}
		time.Sleep(100 * time.Millisecond)
	}
	if last < 2 {
		t.Fatalf("%v snapshots were made", last)
	}
}

func (c *testCluster) status(t *testing.T, id int) Status {
	t.Helper()
	st, err := c.Status(id)
	must(t, err)
	return st
}

// rss returns the resident memory of node id in bytes.
func (c *testCluster) rss(t *testing.T, id int) int64 {
	t.Helper()
	raw, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", c.nodes[id-1].Pid()))
	must(t, err)
	var size, resident int64
	_, err = fmt.Sscan(string(raw), &size, &resident)
	must(t, err)
	return resident * int64(os.Getpagesize())
}

// pause lets a load run for d, or for a tenth of it in a short run.
func pause(t *testing.T, d time.Duration, long bool) {
	t.Helper()
	if !long {
		d /= 10
	}
	select {
	case <-time.After(d):
	case <-t.Context().Done():
	}
}

// steadyLoad writes at a rate that does not saturate the machine, and records the latency of
// each write.
type steadyLoad struct {
	end context.CancelFunc
	wg  sync.WaitGroup

	mu   sync.Mutex
	took []time.Duration
}

func newSteadyLoad(ctx context.Context, stores []Store) *steadyLoad {
	l := &steadyLoad{}
	ctx, l.end = context.WithCancel(ctx)
	value := make([]byte, 128)
	for w := range 8 {
		l.wg.Go(func() {
			tick := time.NewTicker(20 * time.Millisecond)
			defer tick.Stop()
			for i := 0; ; i++ {
				select {
				case <-ctx.Done():
					return
				case <-tick.C:
				}
				began := time.Now()
				_, err := stores[w%len(stores)].Put(ctx, fmt.Sprintf("steady-%d-%d", w, i%100), value, nil)
				if err == nil {
					l.mu.Lock()
					l.took = append(l.took, time.Since(began))
					l.mu.Unlock()
				}
			}
		})
	}
	return l
}

// take returns what was measured since the last call.
func (l *steadyLoad) take() []time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	took := l.took
	l.took = nil
	return took
}

func (l *steadyLoad) stop() {
	l.end()
	l.wg.Wait()
}

// peak keeps the minimum and the maximum of its samples.
type peak struct {
	minimum, maximum int64
	seen             bool
}

func (p *peak) add(n int64) {
	if !p.seen || n < p.minimum {
		p.minimum = n
	}
	if !p.seen || n > p.maximum {
		p.maximum = n
	}
	p.seen = true
}
