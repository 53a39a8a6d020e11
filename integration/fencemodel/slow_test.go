//go:build integration && !race

package fencemodel

import (
	"testing"

	"flotilla/internal/testutil/testenv"
)

// The real fence and the real catalog, in every state of two small worlds.
func TestEveryState(t *testing.T) {
	for name, w := range map[string]World{"honest": honest, "lied to": forgedWorld} {
		if testenv.Quick() {
			w.Crashes = 0
		}
		states, violation := w.Explore(Real)
		if violation != nil {
			t.Errorf("%s: %v", name, violation)
		}
		if states < 1_000 {
			t.Errorf("%s: %d states only: the world stands still", name, states)
		}
		t.Logf("%s: %d states", name, states)
	}
}
