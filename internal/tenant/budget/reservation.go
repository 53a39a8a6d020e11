package budget

import (
	"context"
	"slices"
	"sync/atomic"
	"time"
)

// overdrawInterval is how long TakeOrOverdraw waits in line before it tries to overdraw again.
const overdrawInterval = 250 * time.Millisecond

// Reservation is the memory of one request. It follows the request's bytes from the code that builds them to the code that sends them,
// which closes it. A closed reservation is empty and grants nothing, so work that has outlived its caller stops at its next Take.
//
// A hold that is larger than Small must not wait for more: two of them could wait for each other. Its owner drops what it has
// built, calls Shrink, and waits for the whole.
type Reservation struct {
	account   *Account
	purpose   Purpose
	size      int64
	overdrawn int64 // the part of size that Overdraw has granted
	// state has the bits asked and closed. Most reservations of a small request never ask for memory, and close without the node's lock.
	state atomic.Uint32
}

const (
	asked = 1 << iota
	closed
)

// open reports whether h may still grow. The caller holds the lock. It also sets asked, so that a later Close takes the lock and
// gives back what the caller adds.
func (h *Reservation) open() bool { return h.state.Or(asked)&closed == 0 }

// Reservation returns an empty reservation on a, for Work.
func (a *Account) Reservation() *Reservation { return a.ReservationFor(Work) }

// ReservationFor returns an empty reservation on a.
func (a *Account) ReservationFor(p Purpose) *Reservation { return &Reservation{account: a, purpose: p} }

// Account returns the account that h counts in.
func (h *Reservation) Account() *Account { return h.account }

// Size returns the bytes that h has.
func (h *Reservation) Size() int64 {
	b := h.account.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	return h.size
}

// TryTake adds n bytes to h if there is free memory now. Otherwise it returns an *Error.
func (h *Reservation) TryTake(n int64) error {
	b := h.account.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if h.takeNow(n) {
		return nil
	}
	if h.purpose == Call && h.open() { // Work may still wait, or do without
		h.account.noteRefusal(n)
	}
	return h.refusal(n)
}

// TryTakeOptional is TryTake for memory that the caller can do without. However small h is, it leaves the share of small reservations alone.
func (h *Reservation) TryTakeOptional(n int64) bool {
	a, b := h.account, h.account.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	return a.inFlight()+n <= max(b.smallAccountLimit(), b.shared()-b.used-n) && h.takeNow(n)
}

// Overdraw is TryTake for what an admitted stream or a committed command needs for a moment in order to go on. It grants a little
// more than the account's share, which idle streams may have used up permanently.
func (h *Reservation) Overdraw(n int64) error {
	b := h.account.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if h.takeNow(n) {
		return nil
	}
	if !h.open() || !h.account.mayOverdraw(n) {
		return h.refusal(n)
	}
	h.add(n)
	h.setOverdrawn(h.overdrawn + n)
	return nil
}

// TakeOrOverdraw is Take for what an admitted stream needs in order to go on. Idle streams may hold the account's whole share
// permanently, so it checks again from time to time whether it can overdraw.
func (h *Reservation) TakeOrOverdraw(ctx context.Context, n int64) error {
	for h.Overdraw(n) != nil {
		timed, cancel := context.WithTimeout(ctx, overdrawInterval)
		err := h.Take(timed, n)
		timedOut := timed.Err() != nil && ctx.Err() == nil
		if cancel(); err == nil || !timedOut {
			return err
		}
	}
	return nil
}

func (h *Reservation) takeNow(n int64) bool {
	if !h.open() || h.account.queued > 0 && !h.small(n) && !h.purpose.isLongLived() || !h.fits(n) {
		return false
	}
	h.add(n)
	return true
}

func (h *Reservation) refusal(n int64) *Error {
	a := h.account
	e := &Error{Needed: h.size + n, Max: a.MaxReservation(), Held: a.used, NodeFull: a.cause(n) == NodeFull}
	if h.purpose.isLongLived() { // the hold is the sum of many requests
		e.Needed = n
	}
	return e
}

// Take adds n bytes to h, and waits for free memory until ctx ends. It is the only place where anything waits for the budget, and fits
// has the rule. It returns an *Error if ctx has ended, and at once if there can never be enough.
func (h *Reservation) Take(ctx context.Context, n int64) error {
	b := h.account.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if h.takeNow(n) {
		return nil
	}
	refusal := h.refusal(n)
	if !h.open() || refusal.Final() {
		return refusal
	}
	w := &waiter{reservation: h, bytes: n, large: !h.small(n), done: make(chan struct{})}
	if b.waiting = append(b.waiting, w); w.large {
		h.account.queued++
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
			h.account.noteRefusal(n)
		}
		return refusal
	}
	return nil
}

// Count adds n bytes that cannot be refused, because they exist already or a committed command needs them. Others wait longer for it.
func (h *Reservation) Count(n int64) {
	b := h.account.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if h.open() {
		h.add(n)
	}
}

// Shrink gives back all but size bytes.
func (h *Reservation) Shrink(size int64) {
	b := h.account.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	if size < h.size {
		h.add(size - h.size)
		b.grant()
	}
}

// Split returns a new reservation of n bytes, for something that outlives h. It takes them from h as far as h has them, and counts the rest.
func (h *Reservation) Split(n int64) *Reservation {
	b := h.account.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	part, overdrawn := h.account.ReservationFor(h.purpose), min(n, h.overdrawn)
	h.setOverdrawn(h.overdrawn - overdrawn)
	h.add(-min(n, h.size))
	part.state.Store(asked)
	part.add(n)
	part.setOverdrawn(overdrawn)
	return part
}

// Close gives everything back. It may be called again, and on a nil Reservation.
func (h *Reservation) Close() {
	if h == nil || h.state.Or(closed)&asked == 0 {
		return
	}
	b := h.account.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	h.add(-h.size)
	b.grant()
}

type reservationKey struct{}

// carried is a context with a reservation. It takes one allocation, where context.WithValue takes two.
type carried struct {
	context.Context
	reservation *Reservation
	copies      int64
}

func (c *carried) Value(key any) any {
	if key == (reservationKey{}) {
		return c
	}
	return c.Context.Value(key)
}

// With returns a context that carries h to the code that builds or fetches the request's answer.
func With(ctx context.Context, h *Reservation) context.Context { return &carried{ctx, h, 1} }

// WithCopy is With for an answer that will be copied, as into a reply to another node.
func WithCopy(ctx context.Context, h *Reservation) context.Context { return &carried{ctx, h, 2} }

// From returns the reservation that ctx carries, or nil.
func From(ctx context.Context) *Reservation {
	if c, ok := ctx.Value(reservationKey{}).(*carried); ok {
		return c.reservation
	}
	return nil
}

// Copies returns how many times the answer's size the reservation of ctx must pay. Without one it assumes a copy.
func Copies(ctx context.Context) int64 {
	if c, ok := ctx.Value(reservationKey{}).(*carried); ok && c.reservation != nil {
		return c.copies
	}
	return 2
}
