package flotilla

import (
	"testing"
	"time"
)

// A lender whose disk hangs lets every attempt wait. That must not make the borrower unready again and again.
func TestWaitingThatBroughtNothingRaisesNoHope(t *testing.T) {
	var l loans
	hopes := func() bool {
		l.expectPrepared(1)
		return !l.isUnlent(1)
	}
	if !hopes() {
		t.Error("the first wait raises no hope")
	}
	if l.fail(1, time.Minute, false, time.Second); hopes() {
		t.Error("a wait raises hope after one that brought nothing")
	}
	if l.fail(1, time.Millisecond, false, time.Second); !hopes() {
		t.Error("a wait raises no hope although the peers have refused at once in between")
	}
}

func TestPauseAfterAFailedLoan(t *testing.T) {
	var l loans
	for i, c := range []struct{ took, pause time.Duration }{
		{time.Minute, 0}, {time.Second, 0}, {time.Minute, 0}, {time.Minute, 3 * time.Minute}, {time.Second, 0}, {time.Hour, 5 * time.Minute},
	} {
		if pause := l.fail(1, c.took, false, time.Second); pause != c.pause {
			t.Errorf("attempt %d took %v: a pause of %v, want %v", i+1, c.took, pause, c.pause)
		}
	}
}
