package pace

import (
	"context"
	"sync"
	"time"

	"flotilla/internal/util/fair"
	"flotilla/internal/util/syncutil"
)

const (
	// maxDebt is how far the writes that pass the waiting ones may overdraw the node's credit, and
	// what they may spend between two grants. So half of each portion is left for those that wait.
	maxDebt = portion / 2
	// maxPassed is what one line may spend on such writes between two grants.
	maxPassed = portion / 4
)

// Line names writes that wait behind each other, such as those of one connection. Lines take turns.
// A Line must be comparable.
type Line any

// Pacer holds back the writes of one keyspace at one node. It is safe for concurrent use.
//
// A write that finds too little credit waits for up to three things:
//  1. The gate of its line. So a line with a thousand writes gets no more turns than any other.
//  2. If it is large, the gate large. Large writes that paid side by side would all be late.
//  3. Its line's turn, once for each slice. So small writes pay between a large one's slices.
//
// These invariants hold:
//   - turns has exactly the lines in which a write waits.
//   - Only the first write of the line whose turn it is waits for credit.
//   - The credit is at least -maxDebt.
//   - At most one draw is under way.
type Pacer struct {
	ctx  context.Context
	rate func() uint64
	ask  func(context.Context, Request) (Grant, error)

	large *fair.Gate
	// credited wakes the write that waits for credit.
	credited chan struct{}

	mu     sync.Mutex
	credit time.Duration
	// lastRate is the rate at which the latest write was priced.
	lastRate uint64
	turns    turns
	// passed has what each line has spent, since the last grant, on writes that passed the others.
	// passedInAll is their sum.
	passed      map[Line]time.Duration
	passedInAll time.Duration
	isDrawing   bool
	// unansweredSince is when the node first asked in vain. It is zero after an answer.
	unansweredSince time.Time
	// bucketFullAt is when the leader's bucket will be full at the earliest.
	bucketFullAt time.Time
}

// New returns a Pacer without credit. rate returns the bytes a second that are in effect, or 0 if
// there is no limit. ask calls Bucket.Grant at the keyspace's leader. Drawing ends with ctx.
func New(ctx context.Context, rate func() uint64, ask func(context.Context, Request) (Grant, error)) *Pacer {
	return &Pacer{
		ctx:      ctx,
		rate:     rate,
		ask:      ask,
		large:    fair.NewGate(1),
		credited: make(chan struct{}, 1),
	}
}

// TryPay pays for a write of so many bytes if the credit suffices and no other write waits. It
// reports whether the write may go ahead.
func (p *Pacer) TryPay(bytes int64) bool {
	rate := p.rate()
	if rate == 0 {
		return true
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	price := p.price(bytes, rate)
	if len(p.turns.lines) > 0 || p.credit < price {
		return false
	}
	p.credit -= price
	p.drawIfLow(0)
	return true
}

// price returns what so many bytes cost at the present rate. Credit is time, so what was refunded
// at a low rate would be worth far more at a high one, and is dropped. The caller holds p.mu.
func (p *Pacer) price(bytes int64, rate uint64) time.Duration {
	if rate != p.lastRate {
		p.lastRate = rate
		p.credit = min(p.credit, held)
	}
	return cost(bytes, rate)
}

// IsWaiting reports whether a write waits in line.
func (p *Pacer) IsWaiting(line Line) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.turns.lines[line] != nil
}

// Pay waits in line until a write of so many bytes is paid for, or the rate is lifted. If ctx ends
// before, it returns the error of ctx, and the write has cost nothing. An urgent write goes ahead
// of other lines, unless a write waits in its own.
func (p *Pacer) Pay(ctx context.Context, line Line, bytes int64, isUrgent bool) error {
	if p.tryToPass(line, bytes) {
		return nil
	}
	q := p.join(line, isUrgent)
	defer p.leave(line)
	if err := q.gate.Acquire(ctx, 1); err != nil {
		return err
	}
	defer q.gate.Release(1)
	if bytes > SmallBytes {
		if err := p.enterLarge(ctx, q); err != nil {
			return err
		}
		defer p.large.Release(1)
	}

	w := write{owed: bytes}
	for w.owed > 0 {
		if err := p.paySlice(ctx, q, &w); err != nil {
			p.refund(w.paid)
			return err
		}
	}
	return nil
}

// tryToPass lets a write of a line that writes little go ahead of those that wait, on debt. Credit
// arrives in portions, which a flood uses up at once. Without the debt, every other client would
// wait for the next portion with each of its writes.
func (p *Pacer) tryToPass(line Line, bytes int64) bool {
	rate := p.rate()
	if rate == 0 {
		return true
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	price := p.price(bytes, rate)
	if p.turns.lines[line] != nil || p.passed[line]+price > maxPassed {
		return false
	}
	if p.passedInAll+price > maxDebt || p.credit-price < -maxDebt {
		return false
	}
	if p.passed == nil {
		p.passed = map[Line]time.Duration{}
	}
	p.passed[line] += price
	p.passedInAll += price
	p.credit -= price
	p.drawIfLow(0)
	return true
}

// join counts a write in line.
func (p *Pacer) join(line Line, isUrgent bool) *queue {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.turns.join(line, isUrgent)
}

// leave undoes join.
func (p *Pacer) leave(line Line) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.turns.leave(line)
}

// enterLarge acquires the gate large for the first write of q. The line gets no turn meanwhile.
func (p *Pacer) enterLarge(ctx context.Context, q *queue) error {
	p.mu.Lock()
	p.turns.park(q)
	p.mu.Unlock()
	err := p.large.Acquire(ctx, 1)
	p.mu.Lock()
	p.turns.resume(q)
	p.mu.Unlock()
	return err
}

func (p *Pacer) isTurnOf(q *queue) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.turns.current == q
}

// write is a write that is paying. It has paid some credit, and still owes some bytes.
type write struct {
	paid time.Duration
	owed int64
}

// paySlice waits for the turn of q, and then until it has paid the next slice of w.
func (p *Pacer) paySlice(ctx context.Context, q *queue, w *write) error {
	for !p.isTurnOf(q) {
		select {
		case <-q.called:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	for !p.takeSlice(w) {
		if err := p.awaitCredit(ctx); err != nil {
			return err
		}
	}
	return nil
}

// takeSlice pays the next slice of w, if the credit suffices, and then ends its line's turn.
func (p *Pacer) takeSlice(w *write) bool {
	rate := p.rate()
	if rate == 0 {
		w.owed = 0
		return true
	}
	slice := min(w.owed, SmallBytes)
	p.mu.Lock()
	defer p.mu.Unlock()
	price := p.price(slice, rate)
	isPaid := p.credit >= price
	if isPaid {
		p.credit -= price
		w.paid += price
		w.owed -= slice
		p.turns.end(slice)
	}
	p.drawIfLow(cost(w.owed, rate))
	return isPaid
}

// refund gives back what a write has paid before it gave up. The next write then needs less time,
// so that writes succeed even if each of them alone would take longer than it may wait.
func (p *Pacer) refund(paid time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.credit += paid
	syncutil.Notify(p.credited)
}
