package load

import (
	"context"
	"fmt"
	"time"
)

const (
	// sleepers is the number of keyspaces that mostly sleep. With several, most nodes lead one.
	sleepers = 4
	// sleeperInterval is the mean time between the writes to one. A group falls asleep after two
	// election timeouts, of a second by default.
	sleeperInterval = 6 * time.Second
)

// startSleepers lets every fault meet some groups that sleep, also while the load is not quiet. The
// write that wakes one may reach a leader that has been replaced in its sleep, and so may the probe
// that follows it.
func (l *Load) startSleepers(ctx context.Context) error {
	for i := range sleepers {
		k, err := l.longLivedKeyspace(ctx, fmt.Sprintf("sleeper-%d", i+1))
		if err != nil {
			return err
		}
		l.tasks.Go(l.newSteady(Sleepers, k.name, keyspaceStore{k}).writeRarely)
	}
	return nil
}

// writeRarely asks one node after the other until a write is acknowledged, and then leaves the
// group alone.
func (s *steady) writeRarely() {
	l := s.load
	r := l.random("sleeper", s.group)
	for i, pause := 0, time.Duration(0); l.pace(l.running, pause); pause = jitter(r, sleeperInterval) {
		woken, done := context.WithCancel(l.running)
		for node := l.anyNode(r); l.pace(woken, 0); node = nodeAfter(s.nodes(), node) {
			i++
			n, i := node, i
			l.tasks.Go(func() {
				if key, ok := s.write(n, i); ok {
					done()
					s.probeIfDue(key)
				}
			})
			l.pace(woken, 2*nextNodeAfter)
		}
		done()
	}
}
