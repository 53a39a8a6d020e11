package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// gapInterval is the time between two puts, which is the precision of a measured gap.
	gapInterval = 10 * time.Millisecond
	// gapTimeout ends a put that has gone to the old leader.
	gapTimeout = time.Second
	// beforeFault is how long puts run before the fault, so that the node hit by the previous fault
	// can settle.
	beforeFault = time.Second
	// A gap is over when this many puts have succeeded that began after the fault.
	putsAfterFault = 10
)

// gapLoads returns the loads that measure the gap in service after a fault of the leader. Each
// round yields one gap as its only latency, so the column for p99 shows the median of the gaps.
func gapLoads() []tableLoad {
	signal := func(s syscall.Signal) func(*rig.Member) error {
		return func(m *rig.Member) error { return m.Signal(s) }
	}
	return []tableLoad{
		{
			name:    "crash",
			title:   "no writes after kill -9 of the leader; median",
			worst:   true,
			prepare: gap((*rig.Member).Kill, (*rig.Member).Start),
		},
		{
			name:    "silent",
			title:   "no writes after SIGSTOP of the leader; median",
			worst:   true,
			prepare: gap(signal(syscall.SIGSTOP), signal(syscall.SIGCONT)),
		},
	}
}

// gap measures for how long no put at the followers succeeds after a fault of the leader, with
// default timeouts.
func gap(fault, repair func(*rig.Member) error) preparer {
	return unprepared(func(ctx context.Context, m *meter) error {
		leader, err := m.leader(ctx)
		if err != nil {
			return err
		}

		w := &gapWriter{
			clients: slices.Delete(slices.Clone(m.direct), leader, leader+1),
			prefix:  fmt.Sprint(loadPrefix, rand.Uint64(), "/"),
		}
		writing, stop := context.WithCancel(ctx)
		defer w.puts.Wait()
		defer stop()

		// The writer calls stop when the gap is over, which ends the wait for w.puts below.
		w.puts.Go(func() { w.write(writing, stop) })
		// The random wait keeps the fault from always meeting the same phase of a heartbeat.
		err = errors.Join(
			sleepFor(beforeFault)(ctx),
			m.stillLeads(ctx, leader),
			sleepFor(rand.N(100*time.Millisecond))(ctx),
		)
		if err != nil {
			return err
		}

		if err := w.strike(func() error { return fault(m.Members[leader]) }); err != nil {
			return err
		}
		w.puts.Wait()
		if err := errors.Join(ctx.Err(), repair(m.Members[leader])); err != nil {
			return err
		}

		m.observe(w.longest)
		return rig.Eventually(ctx, func(ctx context.Context) error {
			return w.check(ctx, m.direct[leader])
		})
	})
}

// gapWriter puts new keys at a steady pace, without waiting for the answers.
type gapWriter struct {
	clients pool
	prefix  string
	puts    sync.WaitGroup

	mu           sync.Mutex
	acknowledged []string
	// struck is when the fault was complete, and zero before that. last is the time of the latest
	// success, or of the fault's start if that is later.
	struck, last time.Time
	// longest is the longest time without a success since the fault began: the gap.
	longest time.Duration
	since   int // successes of puts that began after the fault
}

// write starts a put every gapInterval until ctx ends. It calls done when the gap is over.
func (w *gapWriter) write(ctx context.Context, done func()) {
	for i := 0; testbed.Sleep(ctx, gapInterval); i++ {
		w.puts.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, gapTimeout)
			defer cancel()
			k, began := fmt.Sprint(w.prefix, i), time.Now()
			if _, err := w.clients.of(i).Put(ctx, k, ""); err == nil && w.succeed(k, began) {
				done()
			}
		})
	}
}

// succeed records an acknowledged put, and reports whether the gap is over.
func (w *gapWriter) succeed(k string, began time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.acknowledged = append(w.acknowledged, k)
	w.longest = max(w.longest, time.Since(w.last))
	w.last = time.Now()
	if !w.struck.IsZero() && began.After(w.struck) {
		w.since++
	}
	return w.since >= putsAfterFault
}

// strike forgets the gaps so far, and causes the fault.
func (w *gapWriter) strike(fault func() error) error {
	w.mu.Lock()
	w.longest, w.last = 0, time.Now()
	w.mu.Unlock()
	err := fault()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.struck = time.Now()
	return err
}

// check reads back every put that was acknowledged.
func (w *gapWriter) check(ctx context.Context, kv clientv3.KV) error {
	r, err := kv.Get(ctx, w.prefix, clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return err
	}
	stored := map[string]bool{}
	for _, kv := range r.Kvs {
		stored[string(kv.Key)] = true
	}
	for _, k := range w.acknowledged {
		if !stored[k] {
			return fmt.Errorf("the put of %s was acknowledged and is lost", k)
		}
	}
	return nil
}
