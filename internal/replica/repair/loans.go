package repair

import (
	"slices"
	"sync"
	"time"

	"flotilla/raft/wire"
)

const (
	// An attempt to fetch a state is long after longLoanElections election timeouts. A peer that will not serve it says so sooner.
	longLoanElections = 2
	// trustedPromises is how many promises (see fetchStatus) in a row may bring nothing. After that only a transfer counts, because
	// the sender's disk may hang, or the one here may be full.
	trustedPromises = 3
	// promptLoans is how many long attempts may fail and be repeated soon, because the sender may have the only intact replica. Later ones
	// go easy on the sender: the backoff is reopenShare times what the attempt took, and at most longestLoanPause.
	promptLoans      = 2
	longestLoanPause = 5 * time.Minute
)

// loan is a snapshot that this node fetches from a peer or serves to it.
type loan struct {
	group   wire.GroupID
	peer    wire.NodeID
	least   wire.Index
	arrived chan struct{} // capacity 1; nil at the sender
}

// loans lists those that are under way, and what has come of earlier ones. fetch.go and serve.go make them.
type loans struct {
	mu  sync.Mutex
	all []*loan
	// prospects has an entry for each group whose state this node has tried to fetch, until its replica needs none any more.
	prospects map[wire.GroupID]prospect
}

// prospect says whether the state of a group is on its way to this node. Readiness and status depend on that.
//
// A sender reads its whole state before it offers it, which can take minutes. So an attempt counts as a promise once a peer
// that has the state has gone for longLoanElections without refusing.
type prospect struct {
	// expected is set when a peer offers the state. An attempt that fails clears it, unless lastProgress is recent.
	expected bool
	// promisedFrom is when the attempt under way turns into a promise, or zero.
	promisedFrom time.Time
	// mendingFrom is the same for an attempt to repair the file here.
	mendingFrom time.Time
	// hoped is when the last attempt ended that brought part of the state, or was a promise.
	hoped time.Time
	// failures counts the attempts that have failed, and longFailures the long ones. vainPromises counts the promises that have
	// brought nothing since the last part arrived.
	failures, longFailures, vainPromises int
}

func (p *prospect) promised() bool {
	return !p.promisedFrom.IsZero() && !time.Now().Before(p.promisedFrom)
}

func (p *prospect) onItsWay() bool {
	return p.expected || p.promised() || !p.mendingFrom.IsZero() && !time.Now().Before(p.mendingFrom)
}

// beginMending records that the file of group id is being repaired. A file that is beyond repair is tried forever, so only the
// first attempts make the state count as expected.
func (l *loans) beginMending(id wire.GroupID, election time.Duration) {
	l.revise(id, func(p *prospect) {
		if p.failures <= trustedPromises {
			p.mendingFrom = time.Now().Add(longLoanElections * election)
		}
	})
}

func (l *loans) endMending(id wire.GroupID) {
	l.revise(id, func(p *prospect) { p.mendingFrom = time.Time{} })
}

// failedLoan is what came of an attempt to fetch a state that did not get all of it.
type failedLoan struct {
	took time.Duration
	// found is set if a peer had the state and was free to serve it, and progressed if part of it has arrived.
	found, progressed bool
	// pause is the minimum time until the next attempt.
	pause time.Duration
}

// expect records that the state of group id is being offered, or has arrived.
func (l *loans) expect(id wire.GroupID) { l.revise(id, func(p *prospect) { p.expected = true }) }

// ask records that a peer which has the state of group id is being asked for it.
func (l *loans) ask(id wire.GroupID, election time.Duration) {
	l.revise(id, func(p *prospect) {
		if p.promisedFrom.IsZero() && p.vainPromises < trustedPromises {
			p.promisedFrom = time.Now().Add(longLoanElections * election)
		}
	})
}

// refused records that the peer that was asked last has not served the state. If it has refused soon, it has promised nothing.
func (l *loans) refused(id wire.GroupID) {
	l.revise(id, func(p *prospect) {
		if !p.promised() {
			p.promisedFrom = time.Time{}
		}
	})
}

// fail records the end of an attempt, and returns the minimum backoff before the next. The state stays expected for lendElections
// after the last sign of progress, so that a sender can restart.
func (l *loans) fail(id wire.GroupID, attempt failedLoan, election time.Duration) (pause time.Duration) {
	l.revise(id, func(p *prospect) {
		switch {
		case attempt.progressed:
			p.hoped, p.vainPromises = time.Now(), 0
		case p.promised():
			p.hoped = time.Now()
			p.vainPromises++
		}
		p.failures++
		p.expected, p.promisedFrom = time.Since(p.hoped) < lendElections*election, time.Time{}
		if attempt.took >= longLoanElections*election {
			if p.longFailures++; p.longFailures > promptLoans {
				pause = min(reopenShare*attempt.took, longestLoanPause)
			}
		}
	})
	return pause
}

func (l *loans) revise(id wire.GroupID, change func(*prospect)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.prospects == nil {
		l.prospects = map[wire.GroupID]prospect{}
	}
	p := l.prospects[id]
	change(&p)
	l.prospects[id] = p
}

func (l *loans) forget(id wire.GroupID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.prospects, id)
}

// isUnlent reports whether this node has failed to fetch the state of group id, and does not expect it.
func (l *loans) isUnlent(id wire.GroupID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.prospects[id]
	return p.failures > 0 && !p.onItsWay()
}

// expected returns the groups whose state is on its way, in order.
func (l *loans) expected() (ids []wire.GroupID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, p := range l.prospects {
		if p.onItsWay() {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// add lists x until end is called.
func (l *loans) add(x *loan) (end func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, x)
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.all = slices.DeleteFunc(l.all, func(y *loan) bool { return y == x })
	}
}

// of returns the transfer by which this node fetches the state of group id, or nil, and whether it has any transfer of that group.
func (l *loans) of(id wire.GroupID) (borrowed *loan, found bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, x := range l.all {
		if x.group == id && x.arrived != nil {
			return x, true
		}
		found = found || x.group == id
	}
	return nil, found
}
