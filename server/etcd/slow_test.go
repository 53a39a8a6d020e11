//go:build integration

package etcd_test

import (
	"fmt"
	"testing"

	"flotilla/internal/testutil/testenv"
)

// The model gives each client one keyspace name when the client is made. What the client may do follows from that keyspace alone, so
// any influence of another keyspace fails the test. Only --move-clients may give a client another name.
// Odd seeds run at the upgrade level of version 0.3.
func TestClientsKeepTheirKeyspaceAndRights(t *testing.T) {
	seeds := *bindingSeeds
	if seeds == 0 {
		seeds = uint64(testenv.Rounds(5))
	}
	for seed := *firstBindingSeed; seed < *firstBindingSeed+seeds; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) { newBindingModel(t, seed).run() })
		})
	}
}
