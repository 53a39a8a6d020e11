package poll_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/testutil/poll"
)

func TestChecksFollowTheSchedule(t *testing.T) {
	each := poll.Every(time.Second)
	for name, c := range map[string]struct {
		schedule poll.Schedule
		want     []int // the second of each check
	}{
		"a timeout":        {each.For(2 * time.Second), []int{0, 1, 2, 3}},
		"only the context": {poll.Every(4 * time.Second), []int{0, 4, 8, 12}},
		"a back-off":       {each.Backoff(1, 3*time.Second), []int{0, 1, 2, 4, 7, 10, 13}},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
			defer cancel()
			var got []int
			began := time.Now()
			met := c.schedule.Wait(ctx, func() bool {
				got = append(got, int(time.Since(began).Seconds()))
				return false
			})
			if met || !slices.Equal(got, c.want) {
				t.Errorf("%s: got %t after checks at %v, want false after %v", name, met, got, c.want)
			}
		})
	}
}

func TestTimeoutEndsATryThatHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		err := poll.Every(time.Second).For(time.Minute).Retry(t.Context(), func(ctx context.Context) error {
			<-ctx.Done()
			return ctx.Err()
		})
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v", err)
		}
	})
}

// recorder notes the failures of a test.
type recorder struct {
	testing.TB
	failures []string
}

func (r *recorder) Fatalf(format string, args ...any) {
	r.failures = append(r.failures, fmt.Sprintf(format, args...))
}

func TestOnlyAnUnmetConditionFailsTheTest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, s := &recorder{TB: t}, poll.Every(time.Second).For(time.Minute)
		began := time.Now()
		s.Until(r, "met", func() bool { return time.Since(began) >= time.Minute })
		s.Until(r, "unmet", func() bool { return false })
		s.Must(r, func() error { return nil })
		s.Must(r, func() error { return errors.New("refused") })
		want := []string{"not within 1m0s: unmet", "not within 1m0s: refused"}
		if !slices.Equal(r.failures, want) {
			t.Errorf("got %q, want %q", r.failures, want)
		}
	})
}
