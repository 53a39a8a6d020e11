// Package budget divides the memory of a node between the requests of its keyspaces. A request
// takes bytes from the budget before it allocates them, so the node refuses or delays work before
// the kernel would kill it.
//
// A node has one Budget, each keyspace an Account in it, and each request a Reservation in its
// keyspace's account.
//
// No account has a fixed size. An account may grow as long as it holds no more than remains free
// afterwards. So one keyspace gets half of the budget, a second one half of the rest, and something
// is always left for the next. Small reservations may go further, so that a keyspace's large
// answers do not stop its own puts. The last eighth of the budget, the reserve, is kept for
// accounts that hold next to nothing.
//
// Connections, streams and watches are long-lived: they last for as long as their clients like.
// Their memory is shared out in the same way, but together they stay out of the last eighth, and
// they do not count against their keyspace's requests. So idle clients stop nobody's puts.
// purpose.go has their limits. Small keyspaces can get some more, beyond the budget (extra.go).
//
// Reservation.fits implements these rules. A request gets memory immediately if it fits and, unless
// it is small, no earlier request of its keyspace is waiting (Reservation.takeNow). What happens
// otherwise is the caller's choice: Reservation.Take waits, TryTake refuses, and Count takes the
// memory regardless. The package comment of server/etcd says which request does which.
// server/DESIGN.md#the-memory-budget gives the reasons.
package budget

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// Small is the size up to which a reservation counts as small. Whether an account is small is a
	// separate matter, with its own limit (Budget.smallAccountLimit).
	Small = 256 << 10
	// After a small reservation has grown, its account may hold smallFactor times the bytes that
	// remain free.
	smallFactor = 2
	// The reserve is 1/reservePart of the budget. Only small accounts may use it.
	reservePart = 8
	// An account counts as small while it holds at most 1/smallAccountPart of the reserve.
	smallAccountPart = 64
	// An overdraft is memory that Reservation.Overdraw grants beyond an account's share. An
	// account's overdrafts may add up to 1/overdraftPart of Account.MaxReservation.
	overdraftPart = 8
)

// Budget is the memory that all requests of a node may hold. Its methods, and those of its accounts
// and reservations, are safe for concurrent use.
type Budget struct {
	limit atomic.Int64 // changes only under mu
	// inDemand says that more than 1/reservePart of the budget is in use. It is the opposite of
	// Account.Uncontended. It is atomic because every request reads it, and it changes only
	// under mu.
	inDemand atomic.Bool

	mu        sync.Mutex // guards the accounts and reservations too
	used      int64
	longLived int64     // the part of used whose Purpose is long-lived
	extra     int64     // what the accounts hold beyond used
	waiting   []*waiter // oldest first
}

// New returns a budget of limit bytes.
func New(limit int64) *Budget {
	b := new(Budget)
	b.limit.Store(limit)
	return b
}

// Limit returns the size of the budget.
func (b *Budget) Limit() int64 { return b.limit.Load() }

// Used returns the sum of all reservations, without their extra memory.
func (b *Budget) Used() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.used
}

// limitWithoutReserve returns the size of the budget without the reserve.
func (b *Budget) limitWithoutReserve() int64 { return b.Limit() - b.Limit()/reservePart }

// smallAccountLimit returns the size up to which an account counts as small, and may use the
// reserve. That is normally 1/smallAccountPart of the reserve. On a node with little memory, this
// would not suffice for a few calls. So the limit is at least Small, or 1/128 of the budget if that
// is less. For budgets of 1 GiB, 64 MiB and 16 MiB, it is 2 MiB, 256 KiB and 128 KiB.
//
// b.parts(n) is n/32 of the budget.
func (b *Budget) smallAccountLimit() int64 {
	return max(b.Limit()/reservePart/smallAccountPart, min(Small, b.parts(1)/4))
}

// Account is the memory that one keyspace holds. It need not be closed.
type Account struct {
	budget  *Budget
	used    int64
	usedFor [purposes]int64
	// extraFor is the part of usedFor that is extra memory.
	extraFor [purposes]int64
	// refused is the shortage for which a request was last refused, and refusedAt is when.
	refused   Shortage
	refusedAt time.Time
	// overdrawn is the part of used that Overdraw has granted beyond the account's share.
	overdrawn int64
	// largeWaiters counts the account's large reservations that are waiting. Later large ones line
	// up behind them, because otherwise the largest would never be served.
	largeWaiters int
	// largeWaiterStuck is used only during a call of Budget.grant. It says that one of those large
	// reservations did not fit, so that grant must skip the ones behind it.
	largeWaiterStuck bool
}

// Account returns a new, empty account.
func (b *Budget) Account() *Account { return &Account{budget: b} }

// MaxReservation returns the size of the largest reservation that can ever be granted.
func (a *Account) MaxReservation() int64 { return a.budget.limitWithoutReserve() / 2 }

// Used returns the sum of the account's reservations.
func (a *Account) Used() int64 {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	return a.used
}

// Uncontended reports whether so little of the node's budget is in use that giving memory back
// early helps nobody.
func (a *Account) Uncontended() bool { return !a.budget.inDemand.Load() }

// StarvesOthers reports whether a request of another account waits for memory, and that account
// holds less than a.
func (a *Account) StarvesOthers() bool {
	b := a.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.ContainsFunc(b.waiting, func(w *waiter) bool {
		return w.reservation.account.used < a.used
	})
}

// fits reports whether the rules in the package comment let r grow by n bytes. The caller holds
// the lock.
//
// Each reservation has a purpose. Work is the bytes of requests, answers and events, and Call is
// the fixed cost of serving a call. The other purposes are long-lived. One of them, Operator, is
// for connections with rights to the whole cluster.
//
// b.parts(nonCallParts) is 31/32 of the budget. The last 1/32 is only for the purpose Call.
func (r *Reservation) fits(n int64) bool {
	a, b := r.account, r.account.budget
	// own is what the account's requests (Work and Call) would hold.
	own := a.requestBytes() + n
	free := b.limitWithoutReserve() - b.used - n // what would remain free outside the reserve
	switch p := r.purpose; {
	case p.isLongLived():
		return a.fitsLongLived(p, n) && a.withinShareFor(p, n)
	case p == Call && a.usedFor[Call]+n <= b.smallAccountLimit():
		// An account's first few calls may use the very last bytes.
		return b.used+n <= b.Limit()
	case own <= b.smallAccountLimit():
		// A small account may use the reserve.
		return b.used+n <= b.parts(nonCallParts)
	case r.staysSmall(n):
		return own <= smallFactor*free
	}
	return own <= free
}

// withinShareFor reports whether the account's share allows n more bytes for the long-lived purpose
// p. Such memory is counted by purpose, apart from the account's requests.
func (a *Account) withinShareFor(p Purpose, n int64) bool {
	b := a.budget
	own := a.usedFor[p] + n
	free := b.limitWithoutReserve() - b.used - n
	if own <= smallFactor*free {
		return true
	}
	mayUseReserve := p == Operator || own <= b.smallAccountLimit()
	return mayUseReserve && b.used+n <= b.parts(nonCallParts)
}

// mayOverdraw reports whether the account may take n bytes beyond its share. All that it would then
// hold beyond its share is its debt. The rules of the package comment are applied to the debt
// alone, as if it were an account of its own: a small debt may use the reserve, and a larger one
// may not exceed what remains free.
//
// In addition, the account's requests may never hold more than three quarters of the budget outside
// the reserve, and the debt may not exceed 1/overdraftPart of MaxReservation. The caller holds the
// lock.
func (a *Account) mayOverdraw(n int64) bool {
	b, debt := a.budget, a.overdrawn+n
	switch {
	case a.requestBytes()+n > b.limitWithoutReserve()/4*3:
		return false
	case debt <= b.smallAccountLimit():
		return b.used+n <= b.parts(nonCallParts)
	}
	free := b.limitWithoutReserve() - b.used - n
	// The limit of 1/overdraftPart does not apply if the account has no debt yet.
	withinLimit := a.overdrawn == 0 || debt <= a.MaxReservation()/overdraftPart
	return debt <= free && withinLimit
}

// staysSmall reports whether r is still a small reservation after it has grown by the given bytes.
func (r *Reservation) staysSmall(more int64) bool { return r.size+more <= Small }

// add changes the size of r by n, which may be negative. An account gives back its extra memory
// first. The caller holds the lock.
func (r *Reservation) add(n int64) {
	returned := min(max(-n, 0), r.account.extraFor[r.purpose])
	r.addWithExtra(n, -returned)
}

// addWithExtra changes the size of r by n, of which extra is outside the budget. The caller holds
// the lock.
func (r *Reservation) addWithExtra(n, extra int64) {
	r.size += n
	r.account.used += n
	r.account.usedFor[r.purpose] += n
	r.account.extraFor[r.purpose] += extra
	b := r.account.budget
	b.extra += extra
	b.used += n - extra
	if inDemand := b.used > b.Limit()/reservePart; inDemand != b.inDemand.Load() {
		b.inDemand.Store(inDemand)
	}
	if r.purpose.isLongLived() {
		b.longLived += n - extra
	}
	// A reservation that shrinks cannot be overdrawn by more than it holds.
	r.setOverdrawn(min(r.overdrawn, r.size))
}

func (r *Reservation) setOverdrawn(n int64) {
	r.account.overdrawn += n - r.overdrawn
	r.overdrawn = n
}

// waiter is a call of Reservation.Take that has found no free memory.
type waiter struct {
	reservation *Reservation
	bytes       int64
	large       bool
	done        chan struct{} // closed when it has left Budget.waiting
	granted     bool          // the bytes were granted
}

// grant serves the waiters that fit now. It also wakes and removes, without giving them anything,
// those whose reservation was closed, for which markUsedIfOpen reports false. The caller holds the
// lock.
func (b *Budget) grant() {
	if len(b.waiting) == 0 {
		return
	}
	b.waiting = slices.DeleteFunc(b.waiting, (*waiter).tryToServe)
	for _, w := range b.waiting {
		w.reservation.account.largeWaiterStuck = false
	}
}

// tryToServe grants w its bytes if they fit, and reports whether w has left the line.
func (w *waiter) tryToServe() (left bool) {
	r, a := w.reservation, w.reservation.account
	if !r.markUsedIfOpen() {
		w.leave()
		return true
	}

	// Large reservations of one account are served in order.
	mustWaitInLine := w.large && a.largeWaiterStuck
	w.granted = !mustWaitInLine && r.fits(w.bytes)
	if !w.granted {
		a.largeWaiterStuck = a.largeWaiterStuck || w.large
		return false
	}
	r.add(w.bytes)
	w.leave()
	return true
}

// leave wakes the waiting call, and takes w out of its account's count of large waiters.
func (w *waiter) leave() {
	if w.large {
		w.reservation.account.largeWaiters--
	}
	close(w.done)
}

// Error is a refusal of memory. Its text is meant for the client.
type Error struct {
	// Needed is the size that the reservation was to have, and Max is Account.MaxReservation.
	Needed, Max int64
	// Used is what the keyspace held. NodeFull says that others held more, so the keyspace is not
	// the cause.
	Used     int64
	NodeFull bool
}

// Final reports whether the request can never be served at this node.
func (e *Error) Final() bool { return e.Needed > e.Max }

// Error returns a message that names the limit which was reached, and says what the client can do.
func (e *Error) Error() string {
	const mib = 1 << 20
	if e.Final() {
		return fmt.Sprintf(
			"the request needs at least %d MiB of memory, and the node's memory budget (--memory) allows one keyspace %d MiB: "+
				"ask for fewer keys at a time",
			(e.Needed+mib-1)/mib,
			e.Max/mib,
		)
	}
	usedMiB := float64(e.Used) / mib
	if e.NodeFull {
		return fmt.Sprintf("the node's memory budget (--memory) is full, and this keyspace holds %.1f MiB of it: try again, or at another node",
			usedMiB)
	}
	return fmt.Sprintf("the keyspace's share of the node's memory budget (--memory) is in use, with %.1f MiB: "+
		"try again, or close watches and connections", usedMiB)
}
