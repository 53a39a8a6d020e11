package main

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"flotilla/raft/multiraft/machinetest"
)

func TestMachineKeepsTheContract(t *testing.T) {
	h := machinetest.InDirectory(openMachine)
	h.Command = func(rng *rand.Rand) []byte {
		op := []string{opPut, opPut, opPut, opDelete, opExpire}[rng.IntN(5)]
		return fmt.Appendf(nil, `{"op":%q,"key":"%d","value":"%d","expires":%d}`, op, rng.IntN(20), rng.Int(), rng.IntN(4))
	}
	h.Query = func(rng *rand.Rand) []byte {
		return []byte([]string{queryAll, queryNext, fmt.Sprint(queryKey, rng.IntN(20))}[rng.IntN(3)])
	}
	machinetest.Run(t, h)
}
