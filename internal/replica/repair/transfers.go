package repair

import (
	"slices"
	"sync"
	"time"

	"flotilla/raft/wire"
)

const (
	// An attempt to fetch a state is long after longFetchElections election timeouts. A peer that
	// will not serve it says so sooner.
	longFetchElections = 2
	// maxEmptyWaits is how many attempts in a row may presume a sender at work (see fetchStatus)
	// and bring nothing. After that only a transfer counts, because the sender's disk may hang, or
	// the one here may be full.
	maxEmptyWaits = 3
	// fetchesWithoutBackoff is how many long attempts may fail and be repeated soon, because the
	// sender may have the only intact replica. Later ones back off to relieve the sender: the
	// backoff is backoffFactor times what the attempt took, and at most maxFetchBackoff.
	fetchesWithoutBackoff = 2
	maxFetchBackoff       = 5 * time.Minute
)

// stateTransfer is a snapshot that this node fetches from a peer or serves to it.
type stateTransfer struct {
	group    wire.GroupID
	peer     wire.NodeID
	minIndex wire.Index
	arrived  chan struct{} // capacity 1; nil at the sender
}

// stateTransfers lists those that are under way, and what has come of earlier ones. fetch.go and
// serve.go make them.
type stateTransfers struct {
	mu  sync.Mutex
	all []*stateTransfer
	// fetches has an entry for each group whose state this node has tried to fetch, until its
	// replica needs none any more.
	fetches map[wire.GroupID]fetchStatus
}

// fetchStatus says whether the state of a group is on its way to this node. Readiness and status
// depend on that.
//
// A sender reads its whole state before it offers it, which can take minutes. So a peer that has
// the state is presumed to be sending it once it has gone for longFetchElections without refusing.
type fetchStatus struct {
	// expected is set when a peer offers the state. An attempt that fails clears it, unless
	// lastProgress is recent.
	expected bool
	// presumedFrom is from when the peer of the attempt under way is presumed to be sending,
	// or zero.
	presumedFrom time.Time
	// repairingFrom is the same for an attempt to repair the file here.
	repairingFrom time.Time
	// lastProgress is when the last attempt ended that brought part of the state, or in which a
	// peer was presumed to be sending.
	lastProgress time.Time
	// failures counts the attempts that have failed, and longFailures the long ones. emptyWaits
	// counts the attempts that have presumed a sender and brought nothing since the last part
	// arrived.
	failures, longFailures, emptyWaits int
}

func (p *fetchStatus) presumedSending() bool {
	return !p.presumedFrom.IsZero() && !time.Now().Before(p.presumedFrom)
}

func (p *fetchStatus) isExpected() bool {
	return p.expected || p.presumedSending() || !p.repairingFrom.IsZero() && !time.Now().Before(p.repairingFrom)
}

// beginRepair records that the file of group id is being repaired. A file that is beyond repair is
// tried forever, so only the first attempts make the state count as expected.
func (l *stateTransfers) beginRepair(id wire.GroupID, election time.Duration) {
	l.update(id, func(p *fetchStatus) {
		if p.failures <= maxEmptyWaits {
			p.repairingFrom = time.Now().Add(longFetchElections * election)
		}
	})
}

func (l *stateTransfers) endRepair(id wire.GroupID) {
	l.update(id, func(p *fetchStatus) { p.repairingFrom = time.Time{} })
}

// failedFetch is what came of an attempt to fetch a state that did not get all of it.
type failedFetch struct {
	took time.Duration
	// found is set if a peer had the state and was free to serve it, and progressed if part of it
	// has arrived.
	found, progressed bool
	// backoff is the minimum time until the next attempt.
	backoff time.Duration
}

// expect records that the state of group id is being offered, or has arrived.
func (l *stateTransfers) expect(id wire.GroupID) {
	l.update(id, func(p *fetchStatus) { p.expected = true })
}

// recordRequest records that a peer which has the state of group id is being asked for it.
func (l *stateTransfers) recordRequest(id wire.GroupID, election time.Duration) {
	l.update(id, func(p *fetchStatus) {
		if p.presumedFrom.IsZero() && p.emptyWaits < maxEmptyWaits {
			p.presumedFrom = time.Now().Add(longFetchElections * election)
		}
	})
}

// recordRefusal records that the peer that was asked last has not served the state. If it has
// refused soon, it is not presumed to be sending.
func (l *stateTransfers) recordRefusal(id wire.GroupID) {
	l.update(id, func(p *fetchStatus) {
		if !p.presumedSending() {
			p.presumedFrom = time.Time{}
		}
	})
}

// fail records the end of an attempt, and returns the minimum backoff before the next. The state
// stays expected for transferElections after the last sign of progress, so that a sender can
// restart.
func (l *stateTransfers) fail(id wire.GroupID, attempt failedFetch, election time.Duration) (backoff time.Duration) {
	l.update(id, func(p *fetchStatus) {
		switch {
		case attempt.progressed:
			p.lastProgress, p.emptyWaits = time.Now(), 0
		case p.presumedSending():
			p.lastProgress = time.Now()
			p.emptyWaits++
		}
		p.failures++
		p.expected = time.Since(p.lastProgress) < transferElections*election
		p.presumedFrom = time.Time{}
		if attempt.took >= longFetchElections*election {
			p.longFailures++
			if p.longFailures > fetchesWithoutBackoff {
				backoff = min(backoffFactor*attempt.took, maxFetchBackoff)
			}
		}
	})
	return backoff
}

func (l *stateTransfers) update(id wire.GroupID, change func(*fetchStatus)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.fetches == nil {
		l.fetches = map[wire.GroupID]fetchStatus{}
	}
	p := l.fetches[id]
	change(&p)
	l.fetches[id] = p
}

func (l *stateTransfers) forget(id wire.GroupID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.fetches, id)
}

// hasFetchFailed reports whether this node has failed to fetch the state of group id, and does not
// expect it.
func (l *stateTransfers) hasFetchFailed(id wire.GroupID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.fetches[id]
	return p.failures > 0 && !p.isExpected()
}

// expected returns the groups whose state is on its way, in order.
func (l *stateTransfers) expected() (ids []wire.GroupID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for id, p := range l.fetches {
		if p.isExpected() {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// add lists x until end is called.
func (l *stateTransfers) add(x *stateTransfer) (end func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, x)
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.all = slices.DeleteFunc(l.all, func(y *stateTransfer) bool { return y == x })
	}
}

// of returns the transfer by which this node fetches the state of group id, or nil, and whether it
// has any transfer of that group.
func (l *stateTransfers) of(id wire.GroupID) (fetched *stateTransfer, found bool) {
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
