package keyspaces

import (
	"math/rand/v2"
	"time"

	"flotilla/internal/util/ticks"
	"flotilla/mvcc"
)

// Chores that take longer than heavyChores have probably used the disk. The next strayTicks rounds are then off the beat.
const (
	heavyChores = time.Millisecond
	strayTicks  = 5 * mvcc.TicksPerSecond
)

// interval calls do at intervals in a goroutine of its own, from the first replica of a keyspace until the node ends.
func (n *Node) interval(interval time.Duration, do func()) {
	n.withTicker(interval, func(*ticks.Ticker) { do() })
}

// withTicker is every for work that moves its own ticks.
func (n *Node) withTicker(interval time.Duration, do func(*ticks.Ticker)) {
	n.keep("periodic work", func() {
		select {
		case <-n.used:
		case <-n.life.Done():
		}
		ticker := ticks.NewTicker(interval)
		defer ticker.Stop()
		for ticker.Wait(n.life) == nil {
			do(ticker)
		}
	})
}

// doChores ticks the store. The replicas of a keyspace have the same chores. If they wrote their files at the same instant, no
// majority would be left with a free disk for the log.
func (n *Node) doChores(ticker *ticks.Ticker) {
	began := time.Now()
	if n.store.Tick(); time.Since(began) > heavyChores {
		ticker.Jitter(strayTicks, rand.Float64())
	}
}
