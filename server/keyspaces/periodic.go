package keyspaces

import (
	"math/rand/v2"
	"time"

	"flotilla/internal/util/ticks"
	"flotilla/mvcc"
)

// The tickers of all nodes are aligned, so they tick at the same instants. Housekeeping that takes
// longer than slowHousekeeping has probably used the disk. The next jitteredTicks ticks of this
// node are then shifted by a random offset (see doHousekeeping).
const (
	slowHousekeeping = time.Millisecond
	jitteredTicks    = 5 * mvcc.TicksPerSecond
)

// runPeriodically calls do at intervals in a goroutine of its own. The calls begin once this node
// has its first replica of any keyspace, and go on until the node ends.
func (n *Node) runPeriodically(interval time.Duration, do func()) {
	n.withTicker(interval, func(*ticks.Ticker) { do() })
}

// withTicker is runPeriodically for work that adjusts its own ticker.
func (n *Node) withTicker(interval time.Duration, do func(*ticks.Ticker)) {
	n.runLoop("periodic work", func() {
		select {
		case <-n.firstReplica:
		case <-n.ctx.Done():
		}
		ticker := ticks.NewTicker(interval)
		defer ticker.Stop()
		for ticker.Wait(n.ctx) == nil {
			do(ticker)
		}
	})
}

// doHousekeeping ticks the store, and adds jitter after a slow tick. The replicas of a keyspace all
// have the same housekeeping to do. If they wrote their files at the same instant, no majority
// would have an idle disk for the log.
func (n *Node) doHousekeeping(ticker *ticks.Ticker) {
	began := time.Now()
	n.store.Tick()
	if time.Since(began) > slowHousekeeping {
		ticker.Jitter(jitteredTicks, rand.Float64())
	}
}
