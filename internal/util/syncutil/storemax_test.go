package syncutil

import (
	"sync/atomic"
	"testing"
)

// overtaken is a number that another goroutine sets between the first load and the swap.
type overtaken struct {
	atomic.Int64
	by int64
}

func (n *overtaken) Load() int64 { return n.Swap(n.by) }

func TestStoreMax(t *testing.T) {
	for _, c := range []struct {
		was, by, to, want int64
		moves             bool
	}{
		{was: 5, by: 5, to: 7, want: 7, moves: true},
		{was: 5, by: 5, to: 5, want: 5},
		{was: 5, by: 5, to: 3, want: 5},
		{was: 5, by: 6, to: 7, want: 7, moves: true},
		{was: 5, by: 9, to: 7, want: 9},
	} {
		n := &overtaken{by: c.by}
		n.Store(c.was)
		if moved := StoreMax(n, c.to); moved != c.moves || n.Int64.Load() != c.want {
			t.Errorf("%+v: got %d, moved %v", c, n.Int64.Load(), moved)
		}
	}
}
