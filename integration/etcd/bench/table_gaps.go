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

// This file measures the gap: the time for which a cluster takes no writes after its leader has
// failed. One round takes these steps:
//  1. A gapWriter starts a put at one of the followers every gapInterval.
//  2. The leader is killed or stopped.
//  3. The writer goes on until puts succeed again. The gap is the longest time between two
//     successes.
//  4. The old leader is repaired, and all acknowledged puts are read back through it.
//
// The writer avoids the failed node. The scenario "hung" measures clients that do not.

const (
	// gapInterval is the time between the starts of two puts, and so the precision of a measured
	// gap.
	gapInterval = 10 * time.Millisecond
	// gapTimeout is the timeout of a put. It ends those that were passed to the failed leader.
	gapTimeout = time.Second
	// beforeFault is how long puts run before the fault, so that the node hit by the previous fault
	// can settle.
	beforeFault = time.Second
	// The measurement ends when putsAfterFault puts that began after the fault have succeeded.
	putsAfterFault = 10
)

// gapLoads returns the rows of the benchmark's table that measure the gap. Each round reports its
// gap as its only latency, and the table shows the median over the rounds. So the column for p99
// shows the median gap. The field showSlowest adds the longest gap.
func gapLoads() []tableLoad {
	signal := func(s syscall.Signal) func(*rig.Member) error {
		return func(m *rig.Member) error { return m.Signal(s) }
	}
	return []tableLoad{
		{
			name:        "crash",
			title:       "no writes after kill -9 of the leader; median",
			showSlowest: true,
			prepare:     gap((*rig.Member).Kill, (*rig.Member).Start),
		},
		{
			name:        "silent",
			title:       "no writes after SIGSTOP of the leader, for a client that avoids it; median",
			showSlowest: true,
			prepare:     gap(signal(syscall.SIGSTOP), signal(syscall.SIGCONT)),
		},
	}
}

// gap returns a preparer whose rounds each measure one gap, with the cluster's default timeouts.
// fault makes the leader fail, and repair undoes that.
func gap(fault, repair func(*rig.Member) error) preparer {
	return withoutSetup(func(ctx context.Context, m *meter) error {
		leader, err := m.leader(ctx)
		if err != nil {
			return err
		}

		// m.direct has a client for each member. The writer gets all but the leader's.
		w := &gapWriter{
			clients: slices.Delete(slices.Clone(m.direct), leader, leader+1),
			prefix:  fmt.Sprint(loadPrefix, rand.Uint64(), "/"),
		}
		writing, stop := context.WithCancel(ctx)
		defer w.puts.Wait()
		defer stop()

		// The writer calls stop when the gap is over, which ends the wait for w.puts below.
		w.puts.Go(func() { w.write(writing, stop) })
		// Let the puts run, and check that the leader is still the same. The random wait keeps the
		// fault from always coming at the same time after a heartbeat.
		err = errors.Join(
			sleepFor(beforeFault)(ctx),
			m.stillLeads(ctx, leader),
			sleepFor(rand.N(100*time.Millisecond))(ctx),
		)
		if err != nil {
			return err
		}

		if err := w.causeFault(func() error { return fault(m.Members[leader]) }); err != nil {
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
	// faultDone is when the function that causes the fault has returned, and zero before that.
	// gapStart is the time of the latest success, or of the fault's start if that is later.
	faultDone, gapStart time.Time
	// longest is the longest time without a success since the fault began: the gap.
	longest             time.Duration
	successesAfterFault int // successes of puts that began after the fault
}

// write starts a put every gapInterval until ctx ends. It calls done when the gap is over.
func (w *gapWriter) write(ctx context.Context, done func()) {
	for i := 0; testbed.Sleep(ctx, gapInterval); i++ {
		w.puts.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, gapTimeout)
			defer cancel()
			k, began := fmt.Sprint(w.prefix, i), time.Now()
			if _, err := w.clients.of(i).Put(ctx, k, ""); err == nil && w.recordSuccess(k, began) {
				done()
			}
		})
	}
}

// recordSuccess records an acknowledged put, and reports whether the gap is over.
func (w *gapWriter) recordSuccess(k string, began time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.acknowledged = append(w.acknowledged, k)
	w.longest = max(w.longest, time.Since(w.gapStart))
	w.gapStart = time.Now()
	if !w.faultDone.IsZero() && began.After(w.faultDone) {
		w.successesAfterFault++
	}
	return w.successesAfterFault >= putsAfterFault
}

// causeFault forgets the gaps so far, and causes the fault.
func (w *gapWriter) causeFault(fault func() error) error {
	w.mu.Lock()
	w.longest, w.gapStart = 0, time.Now()
	w.mu.Unlock()
	err := fault()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.faultDone = time.Now()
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
