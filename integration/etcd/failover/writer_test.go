package failover

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/internal/util/syncutil"
)

// writeTimeout only ends a write that hangs. It is far above the time of an election.
const writeTimeout = 30 * time.Second

// writer makes one write after the other to its group. It never repeats one.
type writer struct {
	trial  *trial
	group  *group
	number int // among the writers of its group
	rounds int // how many it has ended

	ended   atomic.Int64 // how many writes have returned
	hurryTo atomic.Int64 // the writer makes no pause until that many have
	woken   chan struct{}
	stopped <-chan struct{}
}

// startWriters starts the writers of all groups. stop lets each finish its round, and waits.
func (tr *trial) startWriters() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for _, g := range tr.groups {
		for i := range writersPerGroup {
			w := &writer{trial: tr, group: g, number: i, woken: make(chan struct{}, 1), stopped: ctx.Done()}
			g.writers = append(g.writers, w)
			running.Go(func() {
				for ; ctx.Err() == nil; w.rounds++ {
					g.round(w)
				}
			})
		}
	}
	return func() {
		cancel()
		running.Wait()
	}
}

// hurry leaves out the pauses until count more writes have returned.
func (w *writer) hurry(count int64) {
	w.hurryTo.Store(w.ended.Load() + count)
	syncutil.Notify(w.woken)
}

// rest makes the pause between two writes.
func (w *writer) rest() {
	if w.ended.Load() < w.hurryTo.Load() {
		return
	}
	select {
	case <-time.After(rand.N(2**pause + 1)):
	case <-w.woken:
	case <-w.stopped:
	}
}

// write runs call at a random node that has no fault. An error fails the test. write reports
// whether call has succeeded.
func (w *writer) write(kind string, call func(context.Context, *node) error) bool {
	n := w.takeNode()
	defer n.inUse.RUnlock()
	ctx, cancel := context.WithTimeout(context.Background(), writeTimeout)
	defer cancel()

	tally := &w.trial.tally
	began := time.Now()
	err := call(ctx, n)
	lacksReplica := w.group.lacksReplica(n)
	fault := tally.count(kind, began, lacksReplica, err)
	w.ended.Add(1)
	if err != nil {
		w.group.ledger.addFailure()
		took := time.Since(began).Round(time.Millisecond)
		w.trial.t.Errorf("%s, after %s: %s in group %d at %v (without a replica: %t) has failed after %v: %v",
			began.Format("15:04:05.000"), fault, kind, w.group.id, n, lacksReplica, took, err)
	}
	return err == nil
}

// takeNode returns a node whose lock inUse it has taken for reading.
func (w *writer) takeNode() *node {
	tr := w.trial
	for {
		n := tr.nodes[rand.N(len(tr.nodes))]
		if tr.rolling.Load() && tr.anyNode != nil {
			n = tr.anyNode
		}
		if n.inUse.TryRLock() {
			return n
		}
	}
}
