package budget

import "testing"

// connect takes the memory of up to most clients with a watch each, and returns what they hold.
func connect(a *Account, most int) (clients [][2]*Reservation) {
	for range most {
		conn, watch := a.ReservationFor(Session), a.ReservationFor(Waiting)
		if conn.TryTake(96<<10) != nil || watch.TryTake(49<<10) != nil {
			conn.Close()
			break
		}
		clients = append(clients, [2]*Reservation{conn, watch})
	}
	return clients
}

func TestASmallAccountGetsMemoryBesideLeakers(t *testing.T) {
	for _, limit := range []int64{96 * mib, 384 * mib, 4096 * mib} {
		for leakers := 1; leakers <= 4; leakers++ {
			b := New(limit)
			for range leakers {
				connect(b.Account(), 1<<20)
			}
			if got := len(connect(b.Account(), 30)); got != 30 {
				t.Errorf("budget of %d MiB, %d leakers: a neighbour gets %d of 30 clients", limit/mib, leakers, got)
			}
		}
	}
}

func TestExtraMemoryIsBoundedAndTakesNothingFromOthers(t *testing.T) {
	b := New(96 * mib)
	large := b.Account()
	large.ReservationFor(Session).Count(b.parts(sessionParts))
	before := b.Used()

	var clients [][2]*Reservation
	var sum int64
	for range 100 {
		a := b.Account()
		clients = append(clients, connect(a, 1000)...)
		sum += a.Used()
		if a.Used() > 6*mib {
			t.Errorf("an account has got %d bytes", a.Used())
		}
	}
	if sum < 11*mib || sum > 12*mib || b.Used() != before {
		t.Errorf("small accounts have got %d bytes, and %d of those from the budget", sum, b.Used()-before)
	}

	for _, c := range clients {
		c[0].Close()
		c[1].Close()
	}
	if b.extra != 0 || b.Used() != before || b.longLived != before {
		t.Errorf("%d extra bytes and %d of the budget are not given back", b.extra, b.Used()-before)
	}
	if large.ReservationFor(Waiting).TryTake(1<<10) == nil {
		t.Error("a large account has got extra memory")
	}
}
