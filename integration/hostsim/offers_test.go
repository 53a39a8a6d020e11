//go:build integration

package hostsim

import (
	"testing"
	"time"
)

// Clients of kv and of a keyspace get early answers, and only once leaders make offers.
func TestClientsGetEarlyAnswers(t *testing.T) {
	const length = 30 * time.Second
	for name, isKeyspace := range map[string]bool{"kv": false, "keyspace": true} {
		t.Run(name, func(t *testing.T) {
			p := calmPlan(isKeyspace)
			p.Length, p.Rounds = length, 1
			p.Clients, p.BusyMean = 5, length
			run := func(offers Offers) Stats {
				p.Offers = offers
				r := Run(p, nil)
				if r.Err != nil {
					t.Fatalf("seed %d with %+v: %v", p.Seed, offers, r.Err)
				}
				return r.Stats
			}

			if got := run(Offers{Offering: true, Chases: 500}); got.EarlyAnswers < 20 || got.Chased < 20 {
				t.Errorf("with offers: %d early answers and %d reads behind a write, want 20 of each",
					got.EarlyAnswers, got.Chased)
			}
			if got := run(Offers{Offering: true, OffersFrom: time.Hour}); got.EarlyAnswers != 0 {
				t.Errorf("before the first offer: %d early answers", got.EarlyAnswers)
			}
		})
	}
}

// calmPlan returns the first plan without faults that has one data group with three replicas.
func calmPlan(isKeyspace bool) Plan {
	for seed := uint64(1); ; seed++ {
		if p := Draw(seed); p.FaultFree && p.Groups == 1 && p.Replicas == 3 && p.Keyspace == isKeyspace {
			return p
		}
	}
}
