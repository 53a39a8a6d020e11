package flotilla

import (
	"slices"
	"sync"
	"time"
)

const (
	// longLoanElections is after how many election timeouts an attempt to borrow is long. A peer that has nothing to lend says so
	// sooner, while a lender reads its whole state before it offers it.
	longLoanElections = 2
	// promptLoans is how many long attempts may fail and be repeated soon, because the lender may have the only sound replica.
	// Later ones spare the lender: the pause is reopenShare times what the attempt took, and at most longestLoanPause.
	promptLoans      = 2
	longestLoanPause = 5 * time.Minute
)

// loan is a snapshot that this node borrows from a peer or lends to it.
type loan struct {
	group   GroupID
	peer    NodeID
	least   Index
	arrived chan struct{} // capacity 1; nil at the lender
}

// loans lists those that are under way, and what has come of earlier ones. borrow.go makes them.
type loans struct {
	mu  sync.Mutex
	all []*loan
	// prospects has an entry for each group whose state this node has tried to borrow, until its replica needs none any more.
	prospects map[GroupID]prospect
}

// prospect says whether the state of a group is on its way to this node. Readiness and status depend on that.
type prospect struct {
	// expected is set when a peer prepares or offers the state. An attempt that fails clears it, unless part of the state has lately
	// arrived.
	expected bool
	// progressed is when the last attempt ended that brought such a part.
	progressed time.Time
	// misled is set if the last attempt was long and brought nothing, as when the lender's disk hangs or the one here is full.
	// Waiting is then no sign that the state will come.
	misled bool
	// longFailures counts the long attempts that have failed.
	longFailures int
}

// expect records that the state of group id is being offered, or has arrived.
func (l *loans) expect(id GroupID) { l.revise(id, func(p *prospect) { p.expected = true }) }

// expectPrepared records that a peer has been asked for the state of group id long ago and has not refused, so it is reading it.
func (l *loans) expectPrepared(id GroupID) {
	l.revise(id, func(p *prospect) { p.expected = p.expected || !p.misled })
}

// fail records the end of an attempt that took so long, and returns the least pause before the next. The state stays expected for
// lendElections after the last progress, so that a lender can restart.
func (l *loans) fail(id GroupID, took time.Duration, progressed bool, election time.Duration) (pause time.Duration) {
	long := took >= longLoanElections*election
	l.revise(id, func(p *prospect) {
		if progressed {
			p.progressed = time.Now()
		}
		p.expected, p.misled = time.Since(p.progressed) < lendElections*election, long && !progressed
		if long {
			if p.longFailures++; p.longFailures > promptLoans {
				pause = min(reopenShare*took, longestLoanPause)
			}
		}
	})
	return pause
}

func (l *loans) revise(id GroupID, change func(*prospect)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.prospects == nil {
		l.prospects = map[GroupID]prospect{}
	}
	p := l.prospects[id]
	change(&p)
	l.prospects[id] = p
}

func (l *loans) forget(id GroupID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.prospects, id)
}

// isUnlent reports whether this node has tried to borrow the state of group id, and does not expect it.
func (l *loans) isUnlent(id GroupID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	p, tried := l.prospects[id]
	return tried && !p.expected
}

// expected returns the groups whose state is on its way, in order.
func (l *loans) expected() (ids []GroupID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, p := range l.prospects {
		if p.expected {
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

// of returns the loan by which this node borrows the state of group id, or nil, and whether it has any loan of that group.
func (l *loans) of(id GroupID) (borrowed *loan, found bool) {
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
