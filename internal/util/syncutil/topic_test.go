package syncutil

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
)

func TestEveryListenerGetsEveryValueInOrder(t *testing.T) {
	var topic Topic[int]
	first, second := topic.Listen(t.Context(), 8), topic.Listen(t.Context(), 8)
	for i := range 5 {
		topic.Publish(i)
	}

	for name, received := range map[string]func(func(int, int) bool){"first": first, "second": second} {
		var got []int
		for v, missed := range received {
			if missed != 0 {
				t.Errorf("%s missed %d", name, missed)
			}
			got = append(got, v)
			if len(got) == 5 {
				break
			}
		}
		if want := []int{0, 1, 2, 3, 4}; !slices.Equal(got, want) {
			t.Errorf("%s heard %v, want %v", name, got, want)
		}
	}
	if n := len(topic.listeners); n != 0 {
		t.Errorf("%d listeners are left after both have gone", n)
	}
}

func TestSlowListenerLosesTheOldestAndLearnsIt(t *testing.T) {
	var topic Topic[int]
	received := topic.Listen(t.Context(), 3)
	for i := range 10 {
		topic.Publish(i) // would block here, if it waited
	}

	var got []int
	lost := 0
	for v, missed := range received {
		lost += missed
		got = append(got, v)
		if len(got) == 3 {
			break
		}
	}
	if want := []int{7, 8, 9}; !slices.Equal(got, want) || lost != 7 {
		t.Errorf("heard %v and lost %d, want %v and 7", got, lost, want)
	}
}

func TestEndOfContextEndsListening(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var topic Topic[int]
		ctx, cancel := context.WithCancel(t.Context())
		never := topic.Listen(ctx, 1)
		received, done := topic.Listen(ctx, 1), make(chan int)
		go func() {
			n := 0
			for range received {
				n++
			}
			done <- n
		}()
		topic.Publish(1)
		synctest.Wait()
		cancel()
		if n := <-done; n != 1 {
			t.Errorf("heard %d, want 1", n)
		}

		synctest.Wait()
		if n := len(topic.listeners); n != 0 {
			t.Errorf("%d listeners are left, one of them never ranged over (%v)", n, never != nil)
		}
	})
}

func TestCloseEndsListening(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var topic Topic[int]
		waits := topic.Listen(t.Context(), 4)
		late := topic.Listen(t.Context(), 4)
		done := make(chan struct{})
		go func() {
			defer close(done)
			for range waits {
			}
		}()
		topic.Publish(7)
		synctest.Wait()
		topic.Close()
		<-done
		var got []int
		for v := range late { // values that were published before are still delivered
			got = append(got, v)
		}

		for v := range topic.Listen(t.Context(), 4) {
			t.Errorf("heard %d of a closed topic", v)
		}
		if !slices.Equal(got, []int{7}) || len(topic.listeners) != 0 {
			t.Errorf("heard %v, want 7; %d listeners are left", got, len(topic.listeners))
		}
	})
}
