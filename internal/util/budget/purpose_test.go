package budget

import (
	"strings"
	"testing"
	"time"

	"flotilla/internal/testutil/testenv"
)

// fillFor takes all that a can get for p, and returns the refusal.
func fillFor(a *Account, p Purpose) (err error) {
	for err == nil {
		err = a.ReservationFor(p).TryTake(48 << 10)
	}
	return err
}

func TestIdleClientsLeaveMemoryForRequests(t *testing.T) {
	for _, limit := range []int64{48 * mib, 192 * mib, 1024 * mib} {
		b := New(limit)
		first := b.Account()
		fillWith := func(p Purpose) {
			_ = fillFor(first, p)
			for range 1000 {
				_ = fillFor(b.Account(), p)
			}
		}
		granted := func(what string, p Purpose, n int64) {
			for _, a := range []*Account{first, b.Account()} {
				r := a.ReservationFor(p)
				if err := r.TryTake(n); err != nil {
					t.Errorf("budget of %d MiB, %s: %v", limit/mib, what, err)
				}
				r.Close()
			}
		}
		fillWith(Waiting)
		granted("a connection and a stream beside watchers", Session, 144<<10)
		granted("an operator beside watchers", Operator, mib)
		granted("a large request beside watchers", Work, mib)
		fillWith(Session)
		granted("a request beside connections", Work, 128<<10)
		fillWith(Work)
		granted("a call beside unread answers", Call, 80<<10)
		fillWith(Call)
		if b.Used() > limit {
			t.Errorf("%d bytes of %d are used", b.Used(), limit)
		}
	}
}

func TestAShortageNamesItsCauseAndEnds(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		b := New(192 * mib)
		first, second, quiet := b.Account(), b.Account(), b.Account()
		err := fillFor(first, Waiting)
		if !strings.Contains(err.Error(), "keyspace's share") || first.Shortage() != ShareFull {
			t.Errorf("the only holder gets %q, and has shortage %d", err, first.Shortage())
		}

		err = fillFor(second, Waiting)
		if !strings.Contains(err.Error(), "is full") || second.Shortage() != NodeFull {
			t.Errorf("a smaller holder gets %q, and has shortage %d", err, second.Shortage())
		}

		debt := first.Reservation()
		debt.Count(b.Limit())
		_ = fillFor(quiet, Call)
		debt.Close()
		if quiet.Shortage() != NodeFull {
			t.Error("a refused call is no shortage")
		}

		time.Sleep(refusalTTL)
		if quiet.Shortage() != NoShortage {
			t.Error("the shortage does not end")
		}
	})
}

func TestLackIsWhatOtherLongLivedReservationsMustGiveBack(t *testing.T) {
	for _, wanted := range []int64{1 << 10, 48 << 10, 5 * mib} {
		b := New(96 * mib)
		newcomer, leaked := b.Account(), b.Account().ReservationFor(Waiting)
		leaked.Count(80 * mib)
		lack := Lack(newcomer, Waiting, wanted)
		leaked.Shrink(80*mib - lack + 1)
		if newcomer.ReservationFor(Waiting).TryTake(wanted) == nil {
			t.Errorf("%d bytes fit although one is lacking", wanted)
		}
		leaked.Shrink(80*mib - lack)
		testenv.NoError(t, newcomer.ReservationFor(Waiting).TryTake(wanted))
	}

	b := New(96 * mib)
	b.Account().Reservation().Count(96 * mib)
	if lack := Lack(b.Account(), Session, bytesPerClient); lack > 0 {
		t.Errorf("beside requests alone, a connection lacks %d bytes", lack)
	}
}
