package repair

import (
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// A sender whose disk hangs seems to be sending its state at every attempt. That must not make the
// receiver unready again and again.
func TestWaitsThatBringNothingStopCounting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l stateTransfers
		attempt := func(progressed bool) (during, after bool) {
			time.Sleep(time.Minute) // of fake time, until no earlier attempt counts as progress
			l.recordFailure(1, failedFetch{}, time.Second)
			l.recordRequest(1, time.Second)
			time.Sleep(longFetchElections * time.Second) // of fake time
			during = !l.hasFetchFailed(1)
			l.recordFailure(1, failedFetch{progressed: progressed}, time.Second)
			return during, !l.hasFetchFailed(1)
		}
		for i, c := range []struct{ progressed, during, after bool }{
			{false, true, true},
			{false, true, true},
			{false, true, true},
			{false, false, false},
			{true, false, true},
			{false, true, true},
		} {
			if during, after := attempt(c.progressed); during != c.during || after != c.after {
				t.Errorf("attempt %d: expected during it %v and after it %v, want %+v", i+1, during, after, c)
			}
		}
	})
}

func TestBackoffAfterAFailedFetch(t *testing.T) {
	var l stateTransfers
	for i, c := range []struct{ took, backoff time.Duration }{
		{time.Minute, 0},
		{time.Second, 0},
		{time.Minute, 0},
		{time.Minute, 3 * time.Minute},
		{time.Second, 0},
		{time.Hour, 5 * time.Minute},
	} {
		if backoff := l.recordFailure(1, failedFetch{took: c.took}, time.Second); backoff != c.backoff {
			t.Errorf("attempt %d took %v: a backoff of %v, want %v", i+1, c.took, backoff, c.backoff)
		}
	}
}

// The peers refuse a node whose full disk cannot store a new epoch. That says nothing about
// their states.
func TestFailedFetchOnAFullDiskAdvisesNoRestore(t *testing.T) {
	next := adviceAfterFailedFetch(syscall.ENOSPC, false, true)
	if strings.Contains(next, "restore") || !strings.Contains(next, syscall.ENOSPC.Error()) {
		t.Error(next)
	}
}
