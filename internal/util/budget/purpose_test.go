package budget

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"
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
	synctest.Test(t, func(t *testing.T) {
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
