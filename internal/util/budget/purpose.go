package budget

import "time"

// Purpose is what a reservation is for. It decides how far the reservation may fill the budget.
//
// A Budget is the memory that a node's requests may use. Each keyspace reserves from it through its
// own Account. Memory that is reserved for a request comes back soon, but idle connections and
// watches could hold all of it indefinitely. So each long-lived purpose has a limit below the whole
// budget, which leaves memory for requests. Watches have the lowest limit, so that clients can
// still connect when no more watches fit.
//
// This file also defines Shortage, which tells whether an account lacks memory and who holds that
// memory.
type Purpose uint8

// Reservations for Work and Call end when their request does. The others are long-lived: a client
// can keep them for as long as it likes, at no cost to itself.
const (
	// Work is for the bytes of requests, answers and events.
	Work Purpose = iota
	// Call is for the fixed cost of a call. A small request or a keep-alive needs nothing else.
	Call
	// Waiting is for watches, and for the streams and the bookkeeping of other clients that wait
	// for a change.
	Waiting
	// Session is for connections, and for the streams that do not count as Waiting. A client needs
	// these to write at all, or to keep its leases.
	Session
	// Operator is for connections with rights to the whole cluster. They share one account,
	// whichever keyspaces they use.
	Operator

	// purposes is the number of purposes.
	purposes
)

// The budget is divided into allParts equal parts, and these limits are numbers of parts. For
// example, with a budget of 3200 MiB a part is 100 MiB, and a watch is refused if all long-lived
// reservations together would exceed 2600 MiB.
const (
	allParts = 32
	// A long-lived reservation is granted only if all long-lived reservations together, of any
	// purpose, stay within the limit for its own purpose.
	waitingParts  = 26
	operatorParts = 27
	sessionParts  = 28
	// The last newcomerParts below each of those limits are kept for accounts that hold little,
	// such as those that arrive when others have filled the budget. An account may use these parts
	// only while it holds at most 1/newcomerFactor of the bytes that remain free below the limit.
	newcomerParts  = 4
	newcomerFactor = 16
	// Only a reservation for Call may take the sum of all reservations beyond nonCallParts.
	nonCallParts = 31
)

const (
	// guaranteedSessionBytes is the number of bytes that any account may hold for Session, provided
	// that the limit for that purpose is not reached. It is enough for two connections and a
	// stream.
	guaranteedSessionBytes = 240 << 10
	// bytesPerClient is about the number of bytes that one more client needs. An account that could
	// not reserve that much has a shortage.
	bytesPerClient = 96 << 10
	// refusalTTL is how long a refused request counts as a shortage.
	refusalTTL = 15 * time.Second
	// longWait is how long a request must have waited without success to count as refused.
	longWait = time.Second
)

func (p Purpose) isLongLived() bool { return p >= Waiting }

// parts returns n/allParts of the budget, in bytes.
func (b *Budget) parts(n int64) int64 { return b.Limit() / allParts * n }

// requestBytes returns what a holds for requests under way. The caller holds the lock.
func (a *Account) requestBytes() int64 { return a.usedFor[Work] + a.usedFor[Call] }

// fitsLongLived reports whether a may reserve n more bytes for the long-lived purpose p. The caller
// holds the lock.
func (a *Account) fitsLongLived(p Purpose, n int64) bool {
	b := a.budget
	limitParts := [purposes]int64{Waiting: waitingParts, Session: sessionParts, Operator: operatorParts}
	own := a.usedFor[p] + n                          // what the account would hold for p
	free := b.parts(limitParts[p]) - b.longLived - n // what would remain below p's limit

	// In two cases the account need not leave room for other accounts, and the bytes only have
	// to fit:
	//   - The operators hold at most two thirds of the budget without its reserve.
	//   - The account's sessions take at most guaranteedSessionBytes.
	if (p == Operator && own <= b.limitWithoutReserve()/3*2) || (p == Session && own <= guaranteedSessionBytes) {
		return free >= 0
	}
	// Otherwise the account's share shrinks as the budget fills. It may hold smallFactor (2) times
	// what stays free outside the newcomerParts, or 1/newcomerFactor of all that stays free if that
	// is more. For example, let the newcomerParts be 400 MiB. If 600 MiB stay free, the account may
	// hold 400 MiB. If 160 MiB stay free, it may hold 10 MiB.
	return own <= max(smallFactor*(free-b.parts(newcomerParts)), free/newcomerFactor)
}

// Shortage says why an account is refused memory.
type Shortage uint8

// The shortages, from the mildest to the worst.
const (
	NoShortage Shortage = iota
	// ShareFull means that the account itself holds most of what is in use.
	ShareFull
	// NodeFull means that the other accounts together hold most of what is in use.
	NodeFull
)

// cause returns the shortage behind a refusal of n bytes. The caller holds the lock.
func (a *Account) cause(n int64) Shortage {
	if a.used+n < a.budget.used-a.used {
		return NodeFull
	}
	return ShareFull
}

// recordRefusal records that a request has failed for lack of n bytes. The caller holds the lock.
func (a *Account) recordRefusal(n int64) { a.refused, a.refusedAt = a.cause(n), time.Now() }

// Shortage reports whether the account lacks memory, and why. It does if it has no memory for
// another client, or if one of its requests was refused recently. If both hold, the worse shortage
// is returned.
func (a *Account) Shortage() (s Shortage) {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	if a.refused != NoShortage && time.Since(a.refusedAt) < refusalTTL {
		s = a.refused
	}
	for p := Waiting; p < purposes; p++ {
		if !a.fitsLongLived(p, bytesPerClient) {
			return max(s, a.cause(bytesPerClient))
		}
	}
	return s
}
