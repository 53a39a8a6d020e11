package load

import (
	"context"
	"fmt"
	"time"
)

const (
	// sleepers is the number of keyspaces that mostly sleep. With several, most nodes lead one.
	sleepers = 4
	// sleeperInterval is the mean time between the writes to one such keyspace. A group falls
	// asleep after two election timeouts, which are a second each by default.
	sleeperInterval = 6 * time.Second
)

// startSleepers starts writers that write so rarely that their groups sleep in between, that is,
// stop sending heartbeats. So every fault meets some sleeping groups, even while the other clients
// are busy. The write that wakes a group may reach a leader that was replaced in its sleep, and so
// may the reads that follow the write.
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

// writeRarely repeats this until the clients are to stop: it asks one node after the other until a
// write is acknowledged, and then leaves the group alone for about sleeperInterval.
func (s *steady) writeRarely() {
	l := s.load
	r := l.random("sleeper", s.group)
	// l.pace sleeps for the given time, and then waits while the run has paused its clients. It
	// returns false if its context has ended. l.running ends when the clients are to stop.
	var pause time.Duration
	writes := 0
	for l.pace(l.running, pause) {
		writes = s.wakeGroup(l.anyNode(r), writes)
		pause = jitter(r, sleeperInterval)
	}
}

// wakeGroup writes at one node after the other, beginning with node, until a write is acknowledged.
// It asks a further node after each short wait, while the earlier writes stay under way. writes is
// the number of writes that s has made so far, and wakeGroup returns the new number.
func (s *steady) wakeGroup(node Node, writes int) int {
	l := s.load
	waking, woken := context.WithCancel(l.running)
	defer woken()
	for l.pace(waking, 0) {
		writes++
		target, number := node, writes // The goroutine needs its own copies.
		l.tasks.Go(func() {
			if key, ok := s.write(target, number); ok {
				woken()
				s.probeAfter(target, number, key)
			}
		})
		l.pace(waking, 2*nextNodeAfter)
		node = nodeAfter(s.nodes(), node)
	}
	return writes
}
