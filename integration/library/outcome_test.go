package library_test

import (
	"context"
	"encoding/binary"
	"slices"
	"sync"
	"testing"
	"time"

	"flotilla"
)

// killLeaderUnderLoad kills the leader of group 1 while the other nodes add to its counter with
// plain Propose. It returns the results of the commands that have succeeded, the errors of the
// others, and the counter's final value.
func killLeaderUnderLoad(t *testing.T, c *testCluster) (results []uint64, failures []error, final uint64) {
	add(t, c.hosts[1], 1, 0)
	sleepFor(t, 5*time.Second) // until the leaderships are spread
	leader, err := c.hosts[1].Group(1).WaitLeader(t.Context())
	check(t, err)
	victim := c.hosts[leader]
	delete(c.hosts, leader)

	writing, stop := context.WithTimeout(t.Context(), 3*time.Second)
	defer stop()
	var mu sync.Mutex
	var writers sync.WaitGroup
	var survivor *flotilla.Host
	for _, h := range c.hosts {
		survivor = h
		for writer := range 10 {
			writers.Go(func() {
				for ; writing.Err() == nil; time.Sleep(time.Duration(writer+1) * 3 * time.Millisecond) {
					result, err := h.Group(1).Propose(t.Context(), []byte("1"))
					mu.Lock()
					if err != nil {
						failures = append(failures, err)
					} else {
						results = append(results, binary.BigEndian.Uint64(result.Value))
					}
					mu.Unlock()
				}
			})
		}
	}
	time.Sleep(200 * time.Millisecond)
	check(t, victim.Kill())
	writers.Wait()
	return results, failures, sum(t, survivor, 1)
}

func TestLeadersDeathFailsNoProposal(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		results, failures, final := killLeaderUnderLoad(t, c)
		if len(failures) > 0 {
			t.Fatalf("%d proposals have failed, the first with %v", len(failures), failures[0])
		}
		slices.Sort(results)
		if distinct := len(slices.Compact(results)); distinct != len(results) || uint64(distinct) != final {
			t.Errorf("%d proposals have %d distinct results, and the counter is at %d", len(results), distinct, final)
		}
	})
}
