package kv

import (
	"math/rand/v2"
	"testing"

	"flotilla/raft/multiraft"
	"flotilla/raft/multiraft/machinetest"
)

// TestContract: the machine is what the loop takes it for.
func TestContract(t *testing.T) {
	machinetest.Run(t, machinetest.Harness{
		New: func(testing.TB) multiraft.Snapshotter { return New() },
		Command: func(rng *rand.Rand) []byte {
			// sessions that are not open yet are expired
			c := (&traffic{rng: rng, opened: 150}).next()
			return AppendCommand(nil, &c)
		},
		Query: func(rng *rand.Rand) []byte {
			if rng.IntN(2) == 0 {
				return AppendGet(nil, (&traffic{rng: rng}).next().Key)
			}
			return AppendScan(nil, Scan{Prefix: []byte("k1"), Limit: 20})
		},
	})
}
