package budget

import (
	"context"
	"slices"
	"sync/atomic"
	"time"
)

// overdrawInterval is how long TakeOrOverdraw waits in line before it tries to overdraw again.
const overdrawInterval = 250 * time.Millisecond

// Reservation is the memory of one request. It follows the request's bytes from the code that
// builds them to the code that sends them, which closes it. A closed reservation is empty and
// grants nothing, so work that has outlived its caller stops at its next Take.
//
// A reservation that is larger than Small must not wait for more: two of them could wait for each
// other. Its owner drops what it has built, calls Shrink, and waits for the whole.
type Reservation struct {
	account   *Account
	purpose   Purpose
	size      int64
	overdrawn int64 // the part of size that Overdraw has granted
	// state has the bits everUsed and closed. Most reservations of a small request never ask for
	// memory, and close without the node's lock.
	state atomic.Uint32
}

const (
	everUsed = 1 << iota
	closed
)

// open reports whether r may still grow. The caller holds the lock. It also sets everUsed, so that
// a later Close takes the lock and gives back what the caller adds.
func (r *Reservation) open() bool { return r.state.Or(everUsed)&closed == 0 }

// Reservation returns an empty reservation on a, for Work.
func (a *Account) Reservation() *Reservation { return a.ReservationFor(Work) }

// ReservationFor returns an empty reservation on a.
func (a *Account) ReservationFor(p Purpose) *Reservation {
	return &Reservation{account: a, purpose: p}
}

// Account returns the account that r counts in.
func (r *Reservation) Account() *Account { return r.account }

// Size returns the bytes that r has.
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
	if r.purpose == Call && r.open() { // Work may still wait, or do without
		r.account.recordRefusal(n)
	}
	return r.refusal(n)
}

// TryTakeOptional is TryTake for memory that the caller can do without. However small r is, it
// leaves the share of small reservations alone.
func (r *Reservation) TryTakeOptional(n int64) bool {
	a, b := r.account, r.account.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	return a.inFlight()+n <= max(b.smallAccountLimit(), b.shared()-b.used-n) && r.takeNow(n)
}

// Overdraw is TryTake for what an admitted stream or a committed command needs for a moment in
// order to go on. It grants a little more than the account's share, which idle streams may have
// used up permanently.
func (r *Reservation) Overdraw(n int64) error {
	b := r.account.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if r.takeNow(n) {
		return nil
	}
	if !r.open() || !r.account.mayOverdraw(n) {
		return r.refusal(n)
	}
	r.add(n)
	r.setOverdrawn(r.overdrawn + n)
	return nil
}

// TakeOrOverdraw is Take for what an admitted stream needs in order to go on. Idle streams may hold
// the account's whole share permanently, so it checks again from time to time whether it can
// overdraw.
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

func (r *Reservation) takeNow(n int64) bool {
	if !r.open() || r.account.queued > 0 && !r.small(n) && !r.purpose.isLongLived() || !r.fits(n) {
		return false
	}
	r.add(n)
	return true
}

func (r *Reservation) refusal(n int64) *Error {
	a := r.account
	e := &Error{
		Needed:   r.size + n,
		Max:      a.MaxReservation(),
		Used:     a.used,
		NodeFull: a.cause(n) == NodeFull,
	}
	if r.purpose.isLongLived() { // the reservation is the sum of many requests
		e.Needed = n
	}
	return e
}

// Take adds n bytes to r, and waits for free memory until ctx ends. It is the only place where
// anything waits for the budget, and fits has the rule. It returns an *Error if ctx has ended, and
// at once if there can never be enough.
func (r *Reservation) Take(ctx context.Context, n int64) error {
	b := r.account.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if r.takeNow(n) {
		return nil
	}

	refusal := r.refusal(n)
	if !r.open() || refusal.Final() {
		return refusal
	}

	w := &waiter{reservation: r, bytes: n, large: !r.small(n), done: make(chan struct{})}
	b.waiting = append(b.waiting, w)
	if w.large {
		r.account.queued++
	}

	began := time.Now()
	b.mu.Unlock()
	select {
	case <-w.done:
	case <-ctx.Done():
	}

	b.mu.Lock()
	if i := slices.Index(b.waiting, w); i >= 0 {
		b.waiting = slices.Delete(b.waiting, i, i+1)
		w.leave()
		b.grant() // smaller ones may have waited behind it
	}
	if !w.got {
		if time.Since(began) >= longWait {
			r.account.recordRefusal(n)
		}
		return refusal
	}
	return nil
}

// Count adds n bytes that cannot be refused, because they exist already or a committed command
// needs them. Others wait longer for it.
func (r *Reservation) Count(n int64) {
	b := r.account.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if r.open() {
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

// Split returns a new reservation of n bytes, for something that outlives r. It takes them from r
// as far as r has them, and counts the rest.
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

// WithCopy is With for an answer that will be copied, as into a reply to another node.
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

// Copies returns how many times the answer's size the reservation of ctx must pay. Without one it
// assumes a copy.
func Copies(ctx context.Context) int64 {
	if c, ok := ctx.Value(reservationKey{}).(*reservationContext); ok && c.reservation != nil {
		return c.copies
	}
	return 2
}
