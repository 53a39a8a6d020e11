package keyspaces

import (
	"context"
	"sync"
	"time"

	"flotilla"
	"flotilla/internal/util/budget"
	"flotilla/mvcc"
	"flotilla/server/internal/stack"
)

// hungCheckInterval is how often readOrAbandon checks, during a slow read, that the replica is
// still in service.
const hungCheckInterval = 100 * time.Millisecond

// hungReads counts the reads of a keyspace's history that hang in the disk. It has a count for each
// state machine. A read counts from the moment when readOrAbandon gives it up because its replica
// has gone out of service, until it returns.
type hungReads struct {
	mu        sync.Mutex
	byMachine map[*mvcc.Machine]int
}

// add adds change to the count of m, and returns the new count.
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

// has reports whether a read of m hangs.
func (r *hungReads) has(m *mvcc.Machine) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.byMachine[m] > 0
}

// readOrAbandon calls read and returns its result. read reads events from the file of m, the state
// machine of this node's replica of g. It takes roughly the given number of bytes of memory.
//
// Nothing can interrupt a read of a disk that hangs, so read runs in its own goroutine.
// readOrAbandon abandons it, which means that it stops waiting, in two cases:
//   - ctx ends.
//   - The replica goes out of service during the read. The read then counts as hung. m gets no
//     further read until the hung one returns, so that such reads do not pile up.
//
// In both cases, the read's memory stays charged to the keyspace's budget until the read returns.
func (n *Node) readOrAbandon(
	ctx context.Context,
	g flotilla.GroupID,
	m *mvcc.Machine,
	bytes int,
	read func() (mvcc.Slice, error),
) (mvcc.Slice, error) {
	if n.hung.has(m) {
		return mvcc.Slice{}, notServing(g)
	}
	var (
		slice  mvcc.Slice
		failed error
	)
	// The context returned serves only as a signal. It ends when read has returned.
	returned, done := context.WithCancel(context.Background())
	go func() {
		// Grow the new goroutine's stack in one step, instead of several times during the read.
		stack.Grow8KiB()
		defer done()
		defer n.guard.Recover(g, "reading the history", &failed)
		slice, failed = read()
	}()
	// chargeMemory charges the read's memory to the keyspace. feedMemory covers the goroutine.
	chargeMemory := func() *budget.Reservation {
		reservation := n.Tenant(g).Memory.Reservation()
		reservation.Count(int64(bytes) + feedMemory)
		return reservation
	}
	for checks := time.Tick(hungCheckInterval); ; {
		select {
		case <-returned.Done():
			return slice, failed
		case <-ctx.Done():
			reservation := chargeMemory()
			context.AfterFunc(returned, func() { reservation.Close() })
			return mvcc.Slice{}, ctx.Err()
		case <-checks:
			// servingMachine returns nil if the replica is out of service, and another machine if
			// it has been restarted.
			if now, _ := n.servingMachine(g); now != m {
				reservation := chargeMemory()
				n.hung.add(m, 1)
				context.AfterFunc(returned, func() {
					reservation.Close()
					n.hung.add(m, -1)
				})
				return mvcc.Slice{}, notServing(g)
			}
		}
	}
}
