package guard_test

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/util/guard"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

func TestAPanicIsReportedOnceAndByName(t *testing.T) {
	g := &guard.Guard{
		Log:  slog.New(slog.DiscardHandler),
		Name: func(id wire.GroupID) string { return "k" + id.String() },
	}
	err := g.Do(guard.NoGroup, "the round", func() error {
		return g.Do(7, "the flush", func() error {
			return fmt.Errorf("helper: %w", guard.Catch(func() error { panic(io.EOF) }))
		})
	})
	g.RecordCaught(7, "the machine", err)
	if err.Error() != "keyspace k7: the flush panicked: EOF" || !guard.Aborted(err) ||
		errors.Is(err, io.EOF) || g.Total() != 1 {
		t.Errorf("%d panics: %v", g.Total(), err)
	}
}

func TestWorkBacksOffAfterAPanic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		g := &guard.Guard{
			Log:         slog.New(slog.NewTextHandler(&log, nil)),
			IsSuspended: func(id wire.GroupID) bool { return id == 2 },
		}
		var tries [4]int
		for range 500 {
			_ = g.RunUnlessSuspended(1, "work", func() error {
				tries[1]++
				panic("bug")
			})
			_ = g.RunUnlessSuspended(2, "work", func() error {
				tries[2]++
				panic("bug")
			})
			_ = g.RunUnlessSuspended(3, "work", func() error {
				tries[3]++
				return io.EOF
			})
			_ = syncutil.Sleep(t.Context(), 100*time.Millisecond)
		}

		if lines := strings.Count(log.String(), "\n"); tries != [4]int{0, 6, 1, 500} || lines != 2 {
			t.Errorf("tries by group: %v, lines in the log: %d", tries, lines)
		}
		if err := g.RunWithBackoff(2, "work", func() error { return nil }); err != nil {
			t.Errorf("a suspension holds RunWithBackoff back: %v", err)
		}
		if err := g.RunUnlessSuspended(2, "work", func() error { return nil }); err != nil {
			t.Errorf("a suspension holds back work that has succeeded since its panic: %v", err)
		}
	})
}
