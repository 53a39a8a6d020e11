package failover

import (
	"fmt"
	"sync"
	"testing"
	"time"
)

// ledger proves that each write to a group was applied once.
//
// A group gives consecutive numbers to the writes that it applies: revisions, or the values of a
// counter. A write's result has its number. So each number up to the group's latest must have been
// returned to exactly one write. A number that nobody got is a write that was applied again. A
// number that two writes got, or one beyond the latest, is a write that was lost.
type ledger struct {
	base int64 // the group's number before the first write

	mu      sync.Mutex
	numbers []int64
	// failures counts the failed writes. Each may have taken a number, without being doubled.
	failures int
}

func (l *ledger) add(number int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.numbers = append(l.numbers, number)
}

func (l *ledger) addFailure() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failures++
}

// balance compares the ledger with the group's latest number, after all writes have returned.
func (l *ledger) balance(latest int64) (lost, doubled int) {
	taken := map[int64]bool{}
	for _, number := range l.numbers {
		if number <= l.base || number > latest || taken[number] {
			lost++
			continue
		}
		taken[number] = true
	}
	unexplained := int(latest-l.base) - len(taken)
	return lost, max(0, unexplained-l.failures)
}

func TestLedgerFindsLostAndDoubledWrites(t *testing.T) {
	for name, c := range map[string]struct {
		numbers                 []int64
		failures, lost, doubled int
	}{
		"each once":                  {numbers: []int64{3, 2, 4}},
		"one applied again":          {numbers: []int64{2, 4}, doubled: 1},
		"the last applied again":     {numbers: []int64{2, 3}, doubled: 1},
		"a failed one was applied":   {numbers: []int64{2, 4}, failures: 1},
		"one replaced by another":    {numbers: []int64{2, 3, 3, 4}, lost: 1},
		"the last is not in the log": {numbers: []int64{2, 3, 4, 5}, lost: 1},
	} {
		l := ledger{base: 1, numbers: c.numbers, failures: c.failures}
		if lost, doubled := l.balance(4); lost != c.lost || doubled != c.doubled {
			t.Errorf("%s: %d lost and %d doubled, want %d and %d", name, lost, doubled, c.lost, c.doubled)
		}
	}
}

// tally counts the writes of a trial, for its report.
type tally struct {
	mu sync.Mutex
	// fault describes the latest fault, which began at faultBegan.
	fault      string
	faultBegan time.Time
	// faults counts the faults so far. leaders and followers count the replicas that they have hit.
	faults, leaders, followers int

	writes, failed int
	// underWay counts, by their kind, the writes that had begun and not returned at a fault.
	// withoutReplica counts those among them whose node had no replica.
	underWay       map[string]int
	withoutReplica int
	slowest        time.Duration
	slowestKind    string
}

func (t *tally) beginFault(description string, leaders, followers int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.faults++
	t.fault = fmt.Sprintf("fault %d, %s", t.faults, description)
	t.faultBegan = time.Now()
	t.leaders += leaders
	t.followers += followers
}

// count notes a write that has just returned err, and returns the description of the latest fault.
func (t *tally) count(kind string, began time.Time, lacksReplica bool, err error) (fault string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.writes++
	if err != nil {
		t.failed++
	}
	if began.Before(t.faultBegan) {
		if t.underWay == nil {
			t.underWay = map[string]int{}
		}
		t.underWay[kind]++
		if lacksReplica {
			t.withoutReplica++
		}
	}
	if took := time.Since(began); took > t.slowest {
		t.slowest = took
		t.slowestKind = kind
	}
	return fmt.Sprintf("%s at %s", t.fault, t.faultBegan.Format("15:04:05.000"))
}

func (t *tally) String() string {
	return fmt.Sprintf(
		"%d leaders and %d followers hit; under way at a fault: %v, %d of them at a node without a replica; "+
			"slowest write %v (%s); %d writes, %d failed",
		t.leaders, t.followers, t.underWay, t.withoutReplica,
		t.slowest.Round(time.Millisecond), t.slowestKind, t.writes, t.failed)
}
