package flotilla

import (
	"slices"
	"sync"
	"time"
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
	// expected is set when a peer offers the state. An attempt that fails clears it, unless part of the state has lately arrived.
	expected bool
	// progressed is when the last attempt ended that brought such a part.
	progressed time.Time
}

// expect records that the state of group id is being offered, or has arrived.
func (l *loans) expect(id GroupID) { l.revise(id, func(p *prospect) { p.expected = true }) }

// fail records the end of an attempt. The state stays expected for grace after the last progress, so that a lender can restart.
func (l *loans) fail(id GroupID, progressed bool, grace time.Duration) {
	l.revise(id, func(p *prospect) {
		if progressed {
			p.progressed = time.Now()
		}
		p.expected = time.Since(p.progressed) < grace
	})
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
