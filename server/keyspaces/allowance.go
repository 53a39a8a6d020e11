package keyspaces

import (
	"context"
	"errors"

	"flotilla"
	"flotilla/internal/tenant/budget"
	"flotilla/internal/tenant/diagnose"
	"flotilla/internal/tenant/fair"
)

// allowance implements mvcc.Meter for one query or batch: it takes the memory that the machine asks for from the keyspace's
// account. It never waits inside the machine. A query that is refused ends, waits in await, and runs again.
type allowance struct {
	ctx     context.Context
	account *budget.Account
	hold    *budget.Reservation // nil until it is needed
	changes *budget.Reservation // likewise, for the changes of a batch
	slot    fair.Slot
	// stopwatch is that of a query whose client is at this node, and otherwise nil.
	stopwatch *diagnose.Stopwatch
	// copies is how many times the answer will be in memory.
	copies int64
	// Totals, as mvcc counts them: what is never refused, what the hold covers, and what was refused last.
	assured, covered, refused int64
}

func (m *allowance) held() *budget.Reservation {
	if m.hold == nil {
		m.hold = m.account.Reservation()
	}
	return m.hold
}

func (m *allowance) Reserve(total int64) bool {
	switch {
	case total <= max(m.covered, uncounted):
	case total <= m.assured:
		m.Insist(total)
	case m.held().TryTake((total-m.covered)*m.copies) == nil:
		m.covered = total
	default:
		m.refused = total
		return false
	}
	return true
}

func (m *allowance) Insist(total int64) {
	m.held().Count((total - m.covered) * m.copies)
	m.covered = total
}

// Stage counts changes as a debt if there is no room. That holds back other requests until the batch has written them.
func (m *allowance) Stage(total int64) (room bool) {
	if m.changes == nil {
		m.changes = m.account.Reservation()
	}
	m.changes.Shrink(total * changeCopies)
	more := total*changeCopies - m.changes.Size()
	if room = m.changes.Overdraw(more) == nil; !room {
		m.changes.Count(more)
	}
	return room
}

func (m *allowance) Yield() error {
	m.stopwatch.Enter(diagnose.Admission)
	defer m.stopwatch.Enter(diagnose.Execution)
	return m.slot.Yield(m.ctx)
}

func (m *allowance) shrink(total int64) {
	if total < m.covered {
		m.hold.Shrink(total * m.copies)
		m.covered = total
	}
}

// await is where a query waits for memory, for queryWait at most. It first gives back what the query had, so that two queries
// never wait for each other, and then asks for the whole amount that was refused.
func (m *allowance) await() error {
	m.stopwatch.Enter(diagnose.Admission)
	m.shrink(0)
	ctx, cancel := context.WithTimeout(m.ctx, queryWait)
	defer cancel()
	refusal, refused := errors.AsType[*budget.Error](m.held().Take(ctx, m.refused*m.copies))
	switch {
	case !refused:
		m.covered = m.refused
		return nil
	case refusal.Final():
		return &flotilla.Error{Code: flotilla.CodeTooLarge, Detail: refusal.Error(), Cause: refusal}
	}
	return &flotilla.Error{Code: flotilla.CodeOverloaded, Detail: refusal.Error(), Cause: refusal}
}
