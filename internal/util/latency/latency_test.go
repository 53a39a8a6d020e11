package latency

import (
	"testing"
	"time"
)

func TestBoundsAreInclusive(t *testing.T) {
	var h Histogram
	h.Observe(-time.Second)
	for i := range Buckets {
		h.Observe(Bound(i))
		h.Observe(Bound(i) + 1)
	}
	c := h.Counts()
	for i, n := range c.UpTo {
		if n != uint64(2*i+2) {
			t.Errorf("%d up to %v, want %d", n, Bound(i), 2*i+2)
		}
	}
	if c.Total != 2*Buckets+1 {
		t.Errorf("%d in all", c.Total)
	}
}

func TestRecentForgets(t *testing.T) {
	var r Recent
	lap := int64(len(r.slots))
	r.Observe(time.Unix(999, 0), time.Hour)
	r.Observe(time.Unix(1000, 0), time.Hour)
	r.Observe(time.Unix(1000+lap, 0), 5)
	r.Observe(time.Unix(1000+lap, 9), 3)
	r.Observe(time.Unix(1001+lap, 0), 7) // in a second that has not ended
	if got := r.Before(time.Unix(1001+lap, 1)); got != [Window]Second{Window - 1: {2, 8, 5}} {
		t.Errorf("got %v", got)
	}
}

func TestQuantile(t *testing.T) {
	for q, want := range map[float64]int{0: 1, 0.5: 3, 0.99: 5, 1: 5} {
		got, ofNone := Quantile([]int{4, 1, 5, 3, 2}, q), Quantile([]int{}, q)
		if got != want || ofNone != 0 {
			t.Errorf("the quantile %v is %d, want %d; of no values it is %d", q, got, want, ofNone)
		}
	}
}
