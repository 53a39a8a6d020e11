package budget

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
)

const mib = 1 << 20

// fill takes all that a can get in reservations of that size.
func fill(a *Account, size int64) (reservations []*Reservation) {
	for r := a.Reservation(); r.TryTake(size) == nil; r = a.Reservation() {
		reservations = append(reservations, r)
	}
	return reservations
}

func TestEachAccountLeavesMemoryForTheNext(t *testing.T) {
	b := New(512 * mib)
	first, second := b.Account(), b.Account()
	if large, half := len(fill(first, mib)), len(fill(second, mib)); large != 224 || half != 112 {
		t.Errorf("two accounts get %d and %d MiB, want half of 448 and half of the rest", large, half)
	}

	b = New(512 * mib)
	lister := b.Account()
	fill(lister, mib)
	if lister.Reservation().TryTake(Small) != nil {
		t.Error("an account that is full of large holds gets no small one")
	}

	for range 20 {
		fill(b.Account(), Small)
	}
	if err := b.Account().Reservation().TryTake(Small); err != nil || b.Used() > b.Limit() {
		t.Errorf("beside 20 greedy accounts, a modest one gets %v; %d bytes are used", err, b.Used())
	}
}

func TestLargeReservationsWaitInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(512 * mib)
		a := b.Account()
		reservations, got := fill(a, 100*mib), make(chan int64, 2)
		for _, size := range []int64{200 * mib, 20 * mib} {
			go func() {
				if a.Reservation().Take(t.Context(), size) == nil {
					got <- size
				}
			}()
			synctest.Wait()
		}

		reservations[0].Close()
		synctest.Wait()
		if len(got) != 0 {
			t.Fatalf("a reservation of %d bytes has jumped the queue", <-got)
		}

		reservations[1].Close()
		synctest.Wait()
		if len(got) != 2 || b.Used() != 220*mib {
			t.Fatalf("%d holds were granted, and %d bytes are used", len(got), b.Used())
		}
	})
}

func TestTakeFailsIfTooLargeCanceledOrClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(512 * mib)
		a, other := b.Account(), b.Account()
		e, _ := errors.AsType[*Error](a.Reservation().Take(t.Context(), a.MaxReservation()+1))
		if e == nil || !e.Final() {
			t.Fatalf("more than can ever be: %v", e)
		}

		fill(a, a.MaxReservation())
		ctx, leave := context.WithCancel(t.Context())
		closing, refused := other.Reservation(), make(chan error)
		go func() { refused <- other.Reservation().Take(ctx, a.MaxReservation()) }()
		go func() { refused <- closing.Take(t.Context(), a.MaxReservation()) }()
		synctest.Wait()
		if !a.StarvesOthers() || other.StarvesOthers() {
			t.Error("the wrong account is said to crowd the other")
		}

		leave()
		closing.Close()
		for range 2 {
			if e, _ := errors.AsType[*Error](<-refused); e == nil || e.Final() {
				t.Errorf("a wait that was ended: %v", e)
			}
		}
		if closing.TryTake(1) == nil || other.Used() != 0 || other.Reservation().TryTake(mib) != nil {
			t.Errorf("the waits have left something behind: %+v", other)
		}
	})
}

func TestOptionalMemoryLeavesSpaceForSmallReservations(t *testing.T) {
	a := New(512 * mib).Account()
	for a.Reservation().TryTakeOptional(Small) {
	}
	optional := a.Used()
	if err := a.Reservation().TryTake(Small); err != nil || optional != a.MaxReservation() {
		t.Errorf("after %d spare bytes, a small reservation gets %v", optional, err)
	}
}

func TestOverdraftIsBoundedAndComesBack(t *testing.T) {
	a := New(512 * mib).Account()
	fill(a, Small)
	full := a.Used()
	for range 2 {
		var parts []*Reservation
		for r := a.Reservation(); r.Overdraw(mib) == nil; r = a.Reservation() {
			parts = append(parts, r.Split(mib))
			r.Close()
		}
		if got, want := a.Used()-full, a.MaxReservation()/overdraftPart; got != want {
			t.Errorf("a full account is overdrawn by %d bytes, want %d", got, want)
		}
		for _, part := range parts {
			part.Close()
		}
	}
}

func TestClosingDuringTheFirstTakeLeavesNothing(t *testing.T) {
	a := New(64 * mib).Account()
	for range 2000 {
		r, done := a.Reservation(), make(chan struct{})
		go func() {
			r.Close()
			close(done)
		}()
		_ = r.TryTake(1)
		r.Split(1).Close()
		<-done
		if r.TryTake(1) == nil || a.Used() != 0 {
			t.Fatalf("a closed hold has left %d bytes", a.Used())
		}
	}
}
