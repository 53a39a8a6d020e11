package throttle

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

// took returns the time that n pieces of size bytes wait.
func took(t *testing.T, p *Pacer, n, size int) time.Duration {
	t.Helper()
	begin := time.Now()
	for range n {
		if err := p.Wait(t.Context(), size); err != nil {
			t.Fatal(err)
		}
	}
	return time.Since(begin).Round(time.Microsecond)
}

// Bytes move at the rate, at a fraction of it while the node is busy, and then gradually at the
// full rate again.
func TestPacer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := New(16<<20, nil)
		if got := took(t, p, 64, 1<<20); got != 63*time.Second/16 {
			t.Errorf("64 MiB at 16 MiB/s, the last one not waited for: %v", got)
		}

		for i, step := range []struct {
			after time.Duration
			busy  bool
			mib   int
		}{
			{0, true, 8},
			{0, true, 4},
			{0, true, 2},
			{0, true, 1},
			{0, true, 1},
			{recovery - 1, false, 1},
			{1, false, 2},
			{time.Hour, false, 16},
		} {
			time.Sleep(step.after)
			p.reserve(0, step.busy)
			if got := int(p.rate()); got != step.mib<<20 {
				t.Errorf("step %d: %d bytes per second, want %d MiB", i, got, step.mib)
			}
		}

		time.Sleep(time.Hour)
		if got, want := took(t, p, 17, 1<<20), time.Second-burst; got != want {
			t.Errorf("after a pause, 16 MiB in %v, want %v", got, want)
		}
	})
}

// On a node that is always busy, work continues at a sixteenth of the rate.
func TestPacerUnderLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := New(16<<20, func() bool { return true })
		if got := took(t, p, 41, 256<<10); got < 8*time.Second || got > 11*time.Second {
			t.Errorf("10 MiB at a sixteenth, or an eighth now and then: %v", got)
		}
	})
}

func TestPacerEndsWithItsContext(t *testing.T) {
	ctx, cancel := context.WithCancelCause(t.Context())
	closing := errors.New("closing")
	p := New(1, nil)
	if err := p.Wait(ctx, 3600); err != nil {
		t.Fatal(err)
	}
	cancel(closing)
	for range 2 {
		if err := p.Wait(ctx, 1); !errors.Is(err, closing) {
			t.Errorf("waited with %v", err)
		}
	}
}

func TestAdaptiveYieldsOnlyWhileBusy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		p := NewAdaptive(32<<20, func() bool { return time.Since(began)%(200*time.Millisecond) < 20*time.Millisecond })
		if got := took(t, p, 4096, 256<<10); got < 2100*time.Millisecond || got > 2400*time.Millisecond {
			t.Errorf("1 GiB at 512 MiB/s, busy a tenth of the time: %v", got)
		}
	})
}
