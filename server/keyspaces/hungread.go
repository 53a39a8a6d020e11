package keyspaces

import (
	"context"
	"sync"
	"time"

	"flotilla"
	"flotilla/mvcc"
	"flotilla/server/internal/stack"
)

// hungCheckInterval is how often a read of history that takes long checks the condition of its
// replica.
const hungCheckInterval = 100 * time.Millisecond

// hungReads counts, by machine, the reads of history that were abandoned at an unhealthy replica
// and have yet to return.
type hungReads struct {
	mu        sync.Mutex
	byMachine map[*mvcc.Machine]int
}

// add changes the count of m, and returns it.
func (r *hungReads) add(m *mvcc.Machine, change int) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	count := r.byMachine[m] + change
	if count == 0 {
		delete(r.byMachine, m)
	} else if r.byMachine == nil {
		r.byMachine = map[*mvcc.Machine]int{m: count}
	} else {
		r.byMachine[m] = count
	}
	return count
}

// readOrAbandon calls read and returns its result. read uses the file of m, the local replica's
// machine, and takes roughly the given number of bytes of memory.
//
// Nothing can interrupt a read of a disk that hangs, so read runs in its own goroutine.
// readOrAbandon abandons it, which means that it stops waiting, in two cases:
//   - ctx ends.
//   - The read takes long, and the replica is out of service meanwhile. The read then counts as
//     hung. m gets no further read until it returns, so that hanging reads do not pile up.
//
// In both cases, the memory of the read stays counted until it returns.
func (n *Node) readOrAbandon(
	ctx context.Context,
	g flotilla.GroupID,
	m *mvcc.Machine,
	bytes int,
	read func() (mvcc.Slice, error),
) (mvcc.Slice, error) {
	// Adding 0 only reads the count.
	if n.hung.add(m, 0) > 0 {
		return mvcc.Slice{}, notServing(g)
	}
	var (
		slice  mvcc.Slice
		failed error
	)
	returned, done := context.WithCancel(context.Background())
	go func() {
		// Grow the new goroutine's stack in one step, instead of several times during the read.
		stack.Grow8KiB()
		defer done()
		defer n.guard.Recover(g, "reading the history", &failed)
		slice, failed = read()
	}()
	// abandon keeps the read's memory counted until the read returns. For that time it also adds
	// hung, which is 0 or 1, to the hung reads of m.
	abandon := func(hung int) {
		reservation := n.Tenant(g).Memory.Reservation()
		reservation.Count(int64(bytes) + feedMemory)
		n.hung.add(m, hung)
		context.AfterFunc(returned, func() {
			reservation.Close()
			n.hung.add(m, -hung)
		})
	}
	for checks := time.Tick(hungCheckInterval); ; {
		select {
		case <-returned.Done():
			return slice, failed
		case <-ctx.Done():
			abandon(0)
			return mvcc.Slice{}, ctx.Err()
		case <-checks:
			if now, _ := n.servingMachine(g); now != m {
				abandon(1)
				return mvcc.Slice{}, notServing(g)
			}
		}
	}
}
