package budget

import "time"

// Purpose is what a reservation is for. It decides how far the reservation may fill the budget.
type Purpose uint8

// Reservations for Work and Call end when their request does. The others are long-lived: a client
// can keep them for as long as it likes, at no cost to itself.
const (
	// Work is the bytes of requests, answers and events.
	Work Purpose = iota
	// Call is the fixed cost of a call. A small request or a keep-alive needs nothing else.
	Call
	// Waiting is watches, and the streams and records of those who wait for a change.
	Waiting
	// Session is connections and the other streams. A client needs them to write at all, or to keep
	// its leases.
	Session
	// Operator is connections with rights to the whole cluster. They share one account, whichever
	// keyspaces they use.
	Operator

	purposes
)

// These limits say how much of the budget may be filled, in units of 1/allParts of it.
const (
	allParts = 32
	// A long-lived reservation is granted only while all long-lived reservations together stay
	// within the parts of its purpose.
	waitingParts  = 26
	operatorParts = 27
	sessionParts  = 28
	// The last lateParts below each of those limits are kept for accounts that come late and hold
	// little. An account may use them only while it holds at most 1/lateFactor of what is left.
	lateParts  = 4
	lateFactor = 16
	// Only a reservation for Call may take the sum of all reservations beyond beforeCallParts.
	beforeCallParts = 31
)

const (
	// firstSession is what an account may hold for Session as long as any memory is free for that
	// purpose. It is enough for two connections and a stream.
	firstSession = 240 << 10
	// nextClient is about what one more client needs. An account that cannot get it has a shortage.
	nextClient = 96 << 10
	// refusalTTL is how long a refused request counts as a shortage.
	refusalTTL = 15 * time.Second
	// longWait is how long a request must have waited without success to count as refused.
	longWait = time.Second
)

func (p Purpose) isLongLived() bool { return p >= Waiting }

// parts returns n/allParts of the budget, in bytes.
func (b *Budget) parts(n int64) int64 { return b.limit / allParts * n }

// inFlight returns what a holds for requests under way. The caller holds the lock.
func (a *Account) inFlight() int64 { return a.usedFor[Work] + a.usedFor[Call] }

// fitsLongLived reports whether a may reserve n more bytes for the long-lived purpose p. The caller
// holds the lock.
func (a *Account) fitsLongLived(p Purpose, n int64) bool {
	b := a.budget
	limitParts := [purposes]int64{Waiting: waitingParts, Session: sessionParts, Operator: operatorParts}
	own := a.usedFor[p] + n                          // what the account would hold for p
	free := b.parts(limitParts[p]) - b.longLived - n // what would remain below p's limit

	// Operators, up to two thirds of the shared budget, and an account's first sessions need not
	// leave room for other accounts.
	if p == Operator && own <= b.shared()/3*2 || p == Session && own <= firstSession {
		return free >= 0
	}
	// Any other account may hold smallFactor times what stays free outside the lateParts. An
	// account that holds very little may go into the lateParts too.
	return own <= max(smallFactor*(free-b.parts(lateParts)), free/lateFactor)
}

// Shortage says why an account is refused memory.
type Shortage uint8

// The shortages, from the mildest to the worst.
const (
	NoShortage Shortage = iota
	// ShareFull means that the account itself holds most of what is in use.
	ShareFull
	// NodeFull means that other accounts hold most of it.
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

// Shortage returns the account's shortage, if it has no memory for another client, or one of its
// requests was refused recently.
func (a *Account) Shortage() (s Shortage) {
	a.budget.mu.Lock()
	defer a.budget.mu.Unlock()
	if a.refused != NoShortage && time.Since(a.refusedAt) < refusalTTL {
		s = a.refused
	}
	for p := Waiting; p < purposes; p++ {
		if !a.fitsLongLived(p, nextClient) {
			return max(s, a.cause(nextClient))
		}
	}
	return s
}
