//go:build integration

package library_test

import (
	"encoding/binary"
	"sync"
	"testing"
	"time"

	"flotilla"
)

// One goroutine at each node sends its commands without waiting: at the leader, at followers, and
// without a replica. The counter's results then show the order in which they were applied.
// Meanwhile the epoch changes, so that frames are refused and sent again.
func TestAsynchronousCommandsKeepTheirOrderAtEveryNode(t *testing.T) {
	simulated(t, 4, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) {
			cfg.Replication = 3
			cfg.Vet = func([]byte) error { return nil } // it runs beside the stream of requests
		}
		c.openAll()
		add(t, c.hosts[1], 1, 0)
		sleepFor(t, 5*time.Second) // until the leaderships are spread

		var senders sync.WaitGroup
		for node, h := range c.hosts {
			senders.Go(func() {
				var sent []*flotilla.Proposal
				for range 20 {
					for range 25 {
						sent = append(sent, h.Group(1).ProposeAsync(t.Context(), []byte("1")))
					}
					time.Sleep(time.Millisecond)
				}

				_, hasReplica := h.Replica(1)
				var last uint64
				for i, p := range sent {
					result, err := p.Result()
					if !hasReplica && flotilla.CodeOf(err) == flotilla.CodeStaleEpoch {
						continue
					}
					if err != nil {
						t.Errorf("node %d, command %d: %v", node, i, err)
						return
					}
					position := binary.BigEndian.Uint64(result.Value)
					if position < last {
						t.Errorf("node %d: command %d was applied before its predecessor", node, i)
						return
					}
					last = position
				}
			})
		}

		leader, err := c.hosts[1].Group(0).WaitLeader(t.Context())
		check(t, err)
		check(t, c.hosts[1].Group(0).TransferLeader(t.Context(), leader%3+1))
		senders.Wait()
	})
}
