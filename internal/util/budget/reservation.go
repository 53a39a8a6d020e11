package budget

import (
	"context"
	"slices"
	"sync/atomic"
	"time"
)

// overdrawInterval is how long TakeOrOverdraw waits in line before it tries to overdraw again.
const overdrawInterval = 250 * time.Millisecond

// Reservation is the memory that one request holds in its keyspace's Account. It is handed along
// with the request's bytes, from the code that builds them to the code that sends them, which
// closes it. A closed reservation is empty and grants nothing, so work that has outlived its caller
// stops at its next Take.
//
// All accounts draw on the node's one Budget, whose mutex is "the lock" below. An account's share
// is how far it may grow: until it holds as much as remains free. With 100 MiB and no other
// account, for example, it may take about 50 MiB. A reservation of up to Small bytes is small, and
// may go beyond that share. It also need not wait in line behind the account's larger reservations.
// The method fits has the exact rules.
//
// A reservation's purpose is Work for the bytes of a request or answer, and Call for the fixed cost
// of a call. The other purposes, such as watches and connections, are long-lived.
//
// A reservation that is larger than Small must not wait for more, because two of them could wait
// for each other. Instead its owner drops what it has built, calls Shrink, and waits for the
// whole amount.
type Reservation struct {
	account   *Account
	purpose   Purpose
	size      int64
	overdrawn int64 // the part of size that Overdraw has granted
	// state has the bits everUsed and closed. Most reservations of small requests never ask for
	// memory, and these bits let them close without taking the budget's lock.
	state atomic.Uint32
}

const (
	everUsed = 1 << iota
	closed
)

// markUsedIfOpen reports whether r is still open, and so may grow. It sets everUsed, so that a
// later Close takes the lock and gives back what the caller adds. The caller holds the lock.
func (r *Reservation) markUsedIfOpen() bool { return r.state.Or(everUsed)&closed == 0 }

// Reservation returns an empty reservation on a, for Work.
func (a *Account) Reservation() *Reservation { return a.ReservationFor(Work) }

// ReservationFor returns an empty reservation on a, for the purpose p.
func (a *Account) ReservationFor(p Purpose) *Reservation {
	return &Reservation{account: a, purpose: p}
}

// Account returns the account to which r belongs.
func (r *Reservation) Account() *Account { return r.account }

// Size returns the number of bytes that r holds.
func (r *Reservation) Size() int64 {
	b := r.account.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	return r.size
}

// TryTake adds n bytes to r if there is free memory now. Otherwise it returns an *Error.
func (r *Reservation) TryTake(n int64) error {
	b := r.account.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if r.takeNow(n) {
		return nil
	}
	// A recorded refusal makes the node report a shortage of memory. Record one only for the
	// purpose Call. A caller that is refused memory for Work may still wait for it, or do
	// without it.
	if r.purpose == Call && r.markUsedIfOpen() {
		r.account.recordRefusal(n)
	}
	return r.refusal(n)
}

// TryTakeOptional is like TryTake, for memory that the caller can do without. Even if r is small,
// it does not use the extra share that small reservations get.
func (r *Reservation) TryTakeOptional(n int64) bool {
	a, b := r.account, r.account.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	// With n more bytes, the account's requests must hold either next to nothing
	// (smallAccountLimit), or no more than then remains free outside the reserve.
	return a.requestBytes()+n <= max(b.smallAccountLimit(), b.limitWithoutReserve()-b.used-n) && r.takeNow(n)
}

// Overdraw is like TryTake, but may grant a little more than the account's share. It is for memory
// that an open stream or a committed command needs briefly in order to go on. Such work cannot
// simply wait, because idle streams may hold all of the share permanently.
func (r *Reservation) Overdraw(n int64) error {
	b := r.account.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if r.takeNow(n) {
		return nil
	}
	if !r.markUsedIfOpen() || !r.account.mayOverdraw(n) {
		return r.refusal(n)
	}
	r.add(n)
	r.setOverdrawn(r.overdrawn + n)
	return nil
}

// TakeOrOverdraw is like Take, for memory that an admitted stream needs in order to go on. Idle
// streams may hold the account's whole share permanently, so it periodically stops waiting and
// tries to overdraw.
func (r *Reservation) TakeOrOverdraw(ctx context.Context, n int64) error {
	for r.Overdraw(n) != nil {
		timed, cancel := context.WithTimeout(ctx, overdrawInterval)
		err := r.Take(timed, n)
		timedOut := timed.Err() != nil && ctx.Err() == nil
		cancel()
		if err == nil || !timedOut {
			return err
		}
	}
	return nil
}

// takeNow adds n bytes to r if they fit and r need not wait behind others. The caller holds
// the lock.
func (r *Reservation) takeNow(n int64) bool {
	if !r.markUsedIfOpen() {
		return false
	}
	mustWaitInLine := r.account.largeWaiters > 0 && !r.staysSmall(n) && !r.purpose.isLongLived()
	if mustWaitInLine {
		return false
	}
	if !r.fits(n) {
		return r.takeExtra(n)
	}
	r.add(n)
	return true
}

// refusal returns the error for a request of n more bytes. The caller holds the lock.
func (r *Reservation) refusal(n int64) *Error {
	a := r.account
	e := &Error{
		Needed:   r.size + n,
		Max:      a.MaxReservation(),
		Used:     a.used,
		NodeFull: a.cause(n) == NodeFull,
	}
	// A long-lived reservation is the sum of many requests, so report only this one.
	if r.purpose.isLongLived() {
		e.Needed = n
	}
	return e
}

// Take adds n bytes to r, and waits for free memory until ctx ends. This is the only place where
// anything waits for the budget. It joins the budget's line of waiters, which Budget.grant serves
// whenever memory is freed. Take returns an *Error if ctx ends, or immediately if there can never
// be enough.
func (r *Reservation) Take(ctx context.Context, n int64) error {
	b := r.account.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if r.takeNow(n) {
		return nil
	}

	refusal := r.refusal(n)
	if !r.markUsedIfOpen() || refusal.Final() {
		return refusal
	}

	w := &waiter{reservation: r, bytes: n, large: !r.staysSmall(n), done: make(chan struct{})}
	b.waiting = append(b.waiting, w)
	if w.large {
		r.account.largeWaiters++
	}

	began := time.Now()
	b.mu.Unlock()
	select {
	case <-w.done:
	case <-ctx.Done():
	}

	// If w is still in line, ctx has ended first.
	b.mu.Lock()
	if i := slices.Index(b.waiting, w); i >= 0 {
		b.waiting = slices.Delete(b.waiting, i, i+1)
		w.leave()
		b.grant() // smaller requests may have waited behind w
	}
	if !w.granted {
		if time.Since(began) >= longWait {
			r.account.recordRefusal(n)
		}
		return refusal
	}
	return nil
}

// Count adds n bytes to r even if they do not fit. It is for memory that cannot be refused, because
// it is allocated already or a committed command needs it. Other requests then wait longer.
func (r *Reservation) Count(n int64) {
	b := r.account.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if r.markUsedIfOpen() {
		r.add(n)
	}
}

// Shrink gives back all but size bytes.
func (r *Reservation) Shrink(size int64) {
	b := r.account.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if size < r.size {
		r.add(size - r.size)
		b.grant()
	}
}

// Split returns a new reservation of n bytes, for something that outlives r. It moves the bytes
// from r as far as r has them, and adds the rest as Count does. Overdrawn bytes move first.
func (r *Reservation) Split(n int64) *Reservation {
	b := r.account.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	part := r.account.ReservationFor(r.purpose)
	overdrawn := min(n, r.overdrawn)
	r.setOverdrawn(r.overdrawn - overdrawn)
	r.add(-min(n, r.size))
	part.state.Store(everUsed)
	part.add(n)
	part.setOverdrawn(overdrawn)
	return part
}

// Close gives everything back. It may be called again, and on a nil Reservation.
func (r *Reservation) Close() {
	// Mark r as closed. If it never asked for memory, there is nothing to give back.
	if r == nil || r.state.Or(closed)&everUsed == 0 {
		return
	}
	b := r.account.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	r.add(-r.size)
	b.grant()
}

type reservationKey struct{}

// reservationContext is a context with a reservation. It takes one allocation, where
// context.WithValue takes two.
type reservationContext struct {
	context.Context
	reservation *Reservation
	copies      int64
}

func (c *reservationContext) Value(key any) any {
	if key == (reservationKey{}) {
		return c
	}
	return c.Context.Value(key)
}

// With returns a context that carries r to the code that builds or fetches the request's answer.
func With(ctx context.Context, r *Reservation) context.Context {
	return &reservationContext{ctx, r, 1}
}

// WithCopy is like With, for an answer that will be copied once, as into a reply to another node.
// The reservation must then cover both copies (see Copies).
func WithCopy(ctx context.Context, r *Reservation) context.Context {
	return &reservationContext{ctx, r, 2}
}

// From returns the reservation that ctx carries, or nil.
func From(ctx context.Context) *Reservation {
	if c, ok := ctx.Value(reservationKey{}).(*reservationContext); ok {
		return c.reservation
	}
	return nil
}

// Copies returns how many copies of the answer the reservation in ctx must pay for: 1 after With,
// and 2 after WithCopy or if ctx has no reservation.
func Copies(ctx context.Context) int64 {
	if c, ok := ctx.Value(reservationKey{}).(*reservationContext); ok && c.reservation != nil {
		return c.copies
	}
	return 2
}
