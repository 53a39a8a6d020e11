package keyspaces

import (
	"context"
	"errors"

	"flotilla"
	"flotilla/internal/status/diagnose"
	"flotilla/internal/tenant/fair"
	"flotilla/internal/util/budget"
)

// memoryMeter implements mvcc.Meter for one query or batch: it takes the memory that the machine
// asks for from the keyspace's account. It never waits inside the machine. A query that is refused
// ends, waits in await, and runs again.
type memoryMeter struct {
	ctx         context.Context
	account     *budget.Account
	reservation *budget.Reservation // nil until it is needed
	changes     *budget.Reservation // likewise, for the changes of a batch
	slot        fair.Slot
	// stopwatch is that of a query whose client is at this node, and otherwise nil.
	stopwatch *diagnose.Stopwatch
	// copies is how many times the response will be in memory.
	copies int64
	// These are totals in bytes for one copy, as mvcc counts them. Up to guaranteed, memory is
	// never refused. covered is what the reservation covers, and refused is the last total that was
	// refused.
	guaranteed, covered, refused int64
}

func (m *memoryMeter) ensureReservation() *budget.Reservation {
	if m.reservation == nil {
		m.reservation = m.account.Reservation()
	}
	return m.reservation
}

// Reserve raises the memory of the response to total bytes, and reports whether that was granted.
func (m *memoryMeter) Reserve(total int64) bool {
	switch {
	// The memory is reserved already, or too little to count.
	case total <= max(m.covered, unmeteredBytes):
	case total <= m.guaranteed:
		m.Insist(total)
	case m.ensureReservation().TryTake((total-m.covered)*m.copies) == nil:
		m.covered = total
	default:
		m.refused = total
		return false
	}
	return true
}

// Insist is Reserve for memory that cannot be refused.
func (m *memoryMeter) Insist(total int64) {
	m.ensureReservation().Count((total - m.covered) * m.copies)
	m.covered = total
}

// Stage sets the memory of a batch's unwritten changes to total bytes. If no memory is free, it
// overdraws the budget, which delays other requests until the batch has written its changes.
func (m *memoryMeter) Stage(total int64) (available bool) {
	if m.changes == nil {
		m.changes = m.account.Reservation()
	}
	m.changes.Shrink(total * changeCopies)
	more := total*changeCopies - m.changes.Size()
	available = m.changes.Overdraw(more) == nil
	if !available {
		m.changes.Count(more)
	}
	return available
}

// Yield lets other keyspaces have the processor, if they compete for it.
func (m *memoryMeter) Yield() error {
	m.stopwatch.Enter(diagnose.Admission)
	defer m.stopwatch.Enter(diagnose.Execution)
	return m.slot.Yield(m.ctx)
}

func (m *memoryMeter) shrink(total int64) {
	if total < m.covered {
		m.reservation.Shrink(total * m.copies)
		m.covered = total
	}
}

// await is where a query waits for memory, for queryWait at most. It first gives back what the
// query had, so that two queries never wait for each other, and then asks for the whole amount that
// was refused.
func (m *memoryMeter) await() error {
	m.stopwatch.Enter(diagnose.Admission)
	m.shrink(0)
	ctx, cancel := context.WithTimeout(m.ctx, queryWait)
	defer cancel()
	// Take fails with a *budget.Error. A final one says that the amount can never be granted.
	refusal, refused := errors.AsType[*budget.Error](m.ensureReservation().Take(ctx, m.refused*m.copies))
	switch {
	case !refused:
		m.covered = m.refused
		return nil
	case refusal.Final():
		return &flotilla.Error{Code: flotilla.CodeTooLarge, Detail: refusal.Error(), Cause: refusal}
	}
	return &flotilla.Error{Code: flotilla.CodeOverloaded, Detail: refusal.Error(), Cause: refusal}
}
