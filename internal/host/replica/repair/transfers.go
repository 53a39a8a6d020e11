package repair

import (
	"slices"
	"sync"
	"time"

	"flotilla/raft/wire"
)

const (
	// A replica that has lost its state fetches a snapshot from a peer. An attempt to do so is
	// called "long" if it has lasted longFetchElections election timeouts. A peer that is not going
	// to send the state refuses sooner than that.
	longFetchElections = 2
	// maxEmptyWaits bounds the empty waits in a row. An empty wait is an attempt in which a peer
	// has not refused, so that it is presumed to be sending (see fetchStatus), and yet nothing
	// arrives. After that many, this node stops presuming so, because the sender's disk may hang,
	// or this node's disk may be full.
	maxEmptyWaits = 3
	// fetchesWithoutBackoff is how many long attempts may fail before a backoff begins. The first
	// ones are repeated soon, because the sender may have the only intact replica. After later
	// ones, this node waits to relieve the sender: backoffFactor times what the attempt took, and
	// at most maxFetchBackoff.
	fetchesWithoutBackoff = 2
	maxFetchBackoff       = 5 * time.Minute
)

// stateTransfer is a snapshot that this node fetches from a peer or serves to it. A replica fetches
// one when it has lost its state. The snapshot must reach at least minIndex, so that the replica's
// log can continue from it.
type stateTransfer struct {
	group    wire.GroupID
	peer     wire.NodeID
	minIndex wire.Index
	arrived  chan struct{} // signals the arrival (capacity 1); nil if this node is the sender
}

// stateTransfers tracks the transfers that are under way on this node, and the outcome of earlier
// attempts to fetch a state. fetch.go and serve.go carry out the transfers. The methods are safe
// for concurrent use.
type stateTransfers struct {
	mu  sync.Mutex
	all []*stateTransfer
	// fetches has an entry for each group whose state this node has tried to fetch. The entry is
	// removed when the replica no longer needs a state.
	fetches map[wire.GroupID]fetchStatus
}

// fetchStatus says whether the state of a group is "expected", that is, on its way to this node.
// The node's readiness and its status report use that to tell a replica that is being repaired from
// one that is stuck. isExpected is true in three cases, each with a field of its own:
//   - A peer has offered the state, or part of it has arrived lately (the field expected).
//   - A peer is presumed to be sending it (presumedFrom). A sender reads its whole state before it
//     offers it, which can take minutes, and is silent meanwhile. So if a peer that has the state
//     has not refused a request within longFetchElections, it is presumed to be preparing to send.
//   - A repair of the local file has been running for longFetchElections (repairingFrom).
//
// For example, this node asks a peer for the state (recordRequest). Two election timeouts pass
// without a refusal, so the state counts as expected. If the attempt then fails and nothing has
// arrived, recordFailure counts an empty wait. After three of those, silence stops counting.
//
// presumedFrom and repairingFrom are set to a moment in the future when the request or the repair
// begins, and take effect when that moment has come. The parameter election of the methods below is
// the election timeout.
type fetchStatus struct {
	// expected is set when a peer offers the state. An attempt that fails clears it, unless
	// lastProgress is recent.
	expected bool
	// presumedFrom is the time from which the peer of the current attempt is presumed to be
	// sending. It is zero if no peer is.
	presumedFrom time.Time
	// repairingFrom is the time from which a running repair of the local file makes the state count
	// as expected. It is zero if no repair does.
	repairingFrom time.Time
	// lastProgress is the end of the last attempt that received part of the state, or in which a
	// peer was presumed to be sending.
	lastProgress time.Time
	// failures counts the attempts that have failed, and longFailures the long ones among them.
	// emptyWaits counts the empty waits since the last part of the state arrived.
	failures, longFailures, emptyWaits int
	// peersBehind is that of the last failed attempt.
	peersBehind bool
}

// hasCome reports whether the moment t is set and is not in the future.
func hasCome(t time.Time) bool { return !t.IsZero() && !time.Now().Before(t) }

func (status *fetchStatus) presumedSending() bool {
	return hasCome(status.presumedFrom)
}

func (status *fetchStatus) isExpected() bool {
	return status.expected || status.presumedSending() || status.repairingForLong()
}

func (status *fetchStatus) repairingForLong() bool {
	return hasCome(status.repairingFrom)
}

// beginRepair records that the file of group id is being repaired. A file that cannot be repaired
// is retried forever, and its state must not count as expected forever. So after more than
// maxEmptyWaits failed attempts, a repair no longer makes it expected.
func (t *stateTransfers) beginRepair(id wire.GroupID, election time.Duration) {
	t.update(id, func(status *fetchStatus) {
		if status.failures <= maxEmptyWaits {
			status.repairingFrom = time.Now().Add(longFetchElections * election)
		}
	})
}

func (t *stateTransfers) endRepair(id wire.GroupID) {
	t.update(id, func(status *fetchStatus) { status.repairingFrom = time.Time{} })
}

// failedFetch is the outcome of an attempt to fetch a state that did not get all of it.
type failedFetch struct {
	took time.Duration
	// peerHadState is set if a peer had the state, and did not withhold it for differing from
	// another replica's. progressed is set if part of the state has arrived.
	peerHadState, progressed bool
	// resumed is set if that part continues what an earlier attempt has received.
	resumed bool
	// peersBehind is set if some peer has an intact state, but none has one that the local log can
	// continue.
	peersBehind bool
	// backoff is the minimum time until the next attempt.
	backoff time.Duration
}

// expect records that the state of group id is being offered, or has arrived.
func (t *stateTransfers) expect(id wire.GroupID) {
	t.update(id, func(status *fetchStatus) { status.expected = true })
}

// recordRequest records that a peer which has the state of group id is being asked for it.
func (t *stateTransfers) recordRequest(id wire.GroupID, election time.Duration) {
	t.update(id, func(status *fetchStatus) {
		if status.presumedFrom.IsZero() && status.emptyWaits < maxEmptyWaits {
			status.presumedFrom = time.Now().Add(longFetchElections * election)
		}
	})
}

// recordRefusal records that the peer that was asked last has not sent the state. If the refusal
// comes before presumedFrom, the presumption is cancelled. Otherwise it stays, and recordFailure
// counts the attempt as an empty wait.
func (t *stateTransfers) recordRefusal(id wire.GroupID) {
	t.update(id, func(status *fetchStatus) {
		if !status.presumedSending() {
			status.presumedFrom = time.Time{}
		}
	})
}

// recordFailure records the end of a failed attempt, and returns the minimum backoff before the
// next. The state stays expected for transferElections election timeouts after the last sign of
// progress, which gives the sender time to restart.
func (t *stateTransfers) recordFailure(
	id wire.GroupID,
	attempt failedFetch,
	election time.Duration,
) (backoff time.Duration) {
	t.update(id, func(status *fetchStatus) {
		switch {
		case attempt.progressed:
			status.lastProgress, status.emptyWaits = time.Now(), 0
		case status.presumedSending():
			status.lastProgress = time.Now()
			status.emptyWaits++
		}
		status.failures++
		status.peersBehind = attempt.peersBehind
		status.expected = time.Since(status.lastProgress) < transferElections*election
		status.presumedFrom = time.Time{}
		// Only long attempts load the sender, so only they lead to a backoff.
		if attempt.took >= longFetchElections*election {
			status.longFailures++
			if status.longFailures > fetchesWithoutBackoff {
				backoff = min(backoffFactor*attempt.took, maxFetchBackoff)
			}
		}
	})
	return backoff
}

// update calls change with the fetchStatus of group id, under the mutex. It creates the entry if
// there is none.
func (t *stateTransfers) update(id wire.GroupID, change func(*fetchStatus)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.fetches == nil {
		t.fetches = map[wire.GroupID]fetchStatus{}
	}
	status := t.fetches[id]
	change(&status)
	t.fetches[id] = status
}

func (t *stateTransfers) forget(id wire.GroupID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.fetches, id)
}

// hasFetchFailed reports whether an attempt to fetch the state of group id has failed, and the
// state is not expected at present.
func (t *stateTransfers) hasFetchFailed(id wire.GroupID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	status := t.fetches[id]
	return status.failures > 0 && !status.isExpected()
}

// groupsWhere returns the sorted ids of the groups whose fetchStatus satisfies matches.
func (t *stateTransfers) groupsWhere(matches func(*fetchStatus) bool) (ids []wire.GroupID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for id, status := range t.fetches {
		if matches(&status) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// add registers a transfer until end is called.
func (t *stateTransfers) add(x *stateTransfer) (end func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.all = append(t.all, x)
	return func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.all = slices.DeleteFunc(t.all, func(y *stateTransfer) bool { return y == x })
	}
}

// lookUp finds the transfers of group id. fetched is the one by which this node is receiving the
// group's state, or nil. found reports whether the group has any transfer, incoming or outgoing.
func (t *stateTransfers) lookUp(id wire.GroupID) (fetched *stateTransfer, found bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, x := range t.all {
		if x.group == id && x.arrived != nil {
			return x, true
		}
		found = found || x.group == id
	}
	return nil, found
}
