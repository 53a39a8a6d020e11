package keyspaces

import (
	"testing"
	"time"

	"flotilla"
)

func TestOnlyOccasionalKeepAlivesOfManyKeyspacesWait(t *testing.T) {
	var c renewalBatcher
	want := func(what string, g flotilla.GroupID, at, delay time.Duration) {
		t.Helper()
		if got := c.delay(g, time.Unix(1000, 0).Add(at)); got != delay {
			t.Errorf("%s waits %v, want %v", what, got, delay)
		}
	}
	for g := range flotilla.GroupID(minBatchKeyspaces) {
		want("one at a quiet node", g, 0, 0)
	}
	want("one at a busy node", 100, batchWindow+time.Millisecond, batchWindow-time.Millisecond)
	want("its next", 100, batchWindow+2*time.Millisecond, 0)
	for g := range flotilla.GroupID(minBatchKeyspaces) {
		want("one that comes in a loop", g, batchWindow+3*time.Millisecond, 0)
	}
	want("one after a pause", 101, 3*batchWindow, 0)
}
