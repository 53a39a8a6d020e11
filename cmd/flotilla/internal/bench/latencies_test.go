package bench

import (
	"testing"
	"time"
)

func TestQuantiles(t *testing.T) {
	var l latencies
	if got := l.quantile(0.5); got != 0 {
		t.Errorf("median of nothing: %v", got)
	}
	for _, ms := range []time.Duration{9, 2, 1, 2, 5} {
		l.add(ms * time.Millisecond)
	}
	for q, ms := range map[float64]time.Duration{0: 1, 0.5: 2, 0.7: 5, 0.99: 9, 1: 9} {
		if got := l.quantile(q); got != ms*time.Millisecond {
			t.Errorf("quantile %v is %v, want %d ms", q, got, ms)
		}
	}
}
