package backoff

import (
	"testing"
	"time"
)

func TestDelaysDoubleUpToTheLimit(t *testing.T) {
	delays := New(3*time.Millisecond, 20*time.Millisecond)
	for i, want := range []time.Duration{3, 6, 12, 20, 20} {
		if got := delays.Next(); got != want*time.Millisecond {
			t.Errorf("delay %d is %v, want %v", i, got, want*time.Millisecond)
		}
	}
}
