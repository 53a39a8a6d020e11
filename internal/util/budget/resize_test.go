package budget

import (
	"testing"
	"testing/synctest"

	"flotilla/internal/testutil/testenv"
)

func TestAResizedBudgetGrantsByItsNewSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(64 * mib)
		a := b.Account()
		fill(a, mib)
		granted := make(chan error)
		go func() { granted <- a.Reservation().Take(t.Context(), mib) }()
		synctest.Wait()
		b.Resize(512 * mib)
		testenv.Must(t, <-granted)

		b.Resize(16 * mib)
		if err := b.Account().Reservation().TryTake(mib); err == nil || a.MaxReservation() != 7*mib {
			t.Errorf("after shrinking, a keyspace may have %d bytes: %v", a.MaxReservation(), err)
		}
	})
}
