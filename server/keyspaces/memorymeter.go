package keyspaces

import (
	"context"
	"errors"

	"flotilla"
	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/util/budget"
	"flotilla/internal/util/fair"
)

// memoryMeter implements mvcc.Meter for one query, or one batch of commands. The keyspace's state
// machine calls the meter before it allocates. It passes the total bytes that the query or batch
// will then hold, not the increase. The meter reserves that memory in the keyspace's account, which
// is its share of the node's memory budget.
//
// A budget.Reservation can take memory from the account in several ways:
//   - TryTake fails if none is free, and Take waits for it.
//   - Overdraw is like TryTake, but may go a little beyond the account's share.
//   - Count always succeeds, even beyond the share, and so makes other requests wait longer. It is
//     for committed commands, which must be applied in any case.
//
// The meter never waits for memory while the machine is running a query. If Reserve refuses memory,
// the query fails. Its caller then waits in await, and runs the query again.
type memoryMeter struct {
	ctx         context.Context
	account     *budget.Account
	reservation *budget.Reservation // for the response; nil until it is needed
	changes     *budget.Reservation // for the changes of a batch; nil until it is needed
	// slot is the query's claim on a processor. A long query gives it up now and then (Yield), so
	// that other keyspaces get their share.
	slot fair.Slot
	// stopwatch records where a query's time goes. It is nil unless the query's client is at
	// this node.
	stopwatch *diagnose.Stopwatch
	// copies is how many copies of the response will be in memory at a time. For example, it is 2
	// for commands, because the Raft engine copies their results. Each total is multiplied by it.
	copies int64
	// These are totals in bytes, for one copy of the response. Up to guaranteed, memory is never
	// refused. covered is the total that is reserved so far, and refused is the last total that was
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
	// There is nothing to do if the memory is reserved already, or too little to count.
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

// Stage accounts for the changes that a batch has made in memory and not yet written to the file.
// It sets their size to total bytes, and reports whether that much memory was available. The
// commands are committed, so the memory is counted even if it was not available. The result false
// makes the machine write the changes early, which frees their memory.
//
// The size is multiplied by changeCopies, to allow for the lists that undo and write the changes.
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

// Yield lets other keyspaces have the processor, if they compete for it. The stopwatch counts that
// time as waiting (Admission), not as work (Execution).
func (m *memoryMeter) Yield() error {
	m.stopwatch.Enter(diagnose.Admission)
	defer m.stopwatch.Enter(diagnose.Execution)
	return m.slot.Yield(m.ctx)
}

// shrink lowers the memory of the response to total bytes, if more is reserved.
func (m *memoryMeter) shrink(total int64) {
	if total < m.covered {
		m.reservation.Shrink(total * m.copies)
		m.covered = total
	}
}

// await waits until the memory that a query was refused is granted, for queryWait at most. It first
// gives back what the query has, so that two queries never wait for each other's memory. Then it
// asks for the whole amount that was refused.
func (m *memoryMeter) await() error {
	m.stopwatch.Enter(diagnose.Admission)
	m.shrink(0)
	ctx, cancel := context.WithTimeout(m.ctx, queryWait)
	defer cancel()
	// Take fails with a *budget.Error. Its method Final reports that the amount can never be
	// granted, so that a retry is useless.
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
