package keyspace

import (
	"context"
	"io"
	"slices"
	"sync"
	"testing"
	"time"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/testutil/testenv"
)

func TestWindowWidensOnlyAfterQuickSuccesses(t *testing.T) {
	for name, tc := range map[string]struct {
		takes time.Duration
		err   error
		want  int
	}{
		"quick":   {100 * time.Millisecond, nil, maxWindow},
		"slow":    {time.Second, nil, connect.MaxParallel},
		"refused": {100 * time.Millisecond, client.ErrNotFound, connect.MaxParallel},
	} {
		testenv.Bubble(t, func(t *testing.T) {
			var mu sync.Mutex
			running, most := 0, 0
			count := func(n int) {
				mu.Lock()
				defer mu.Unlock()
				running += n
				most = max(most, running)
			}
			change := func(context.Context, connect.Connection, *result) error {
				count(1)
				defer count(-1)
				time.Sleep(tc.takes)
				return tc.err
			}
			c := connect.Connection{Client: new(client.Client), BaseCtx: t.Context(), Timeout: 5 * time.Second}
			names := slices.Repeat([]string{"k"}, 3*maxWindow)
			_ = eachKeyspace(c, &shell.Shell{Out: io.Discard, Err: io.Discard}, names, "made", change)
			if most != tc.want {
				t.Errorf("%s: %d changes at a time, want %d", name, most, tc.want)
			}
		})
	}
}

func TestWindowNarrowsWhenChangesBecomeSlow(t *testing.T) {
	w := newWindow(time.Hour)
	for took, want := range []int{maxWindow, connect.MaxParallel} {
		for range 2 * maxWindow {
			w.enter()
			w.leave(time.Duration(took)*time.Minute, nil)
		}
		if free := cap(w.slots) - len(w.slots); free != want {
			t.Errorf("after changes of %d minutes, %d may begin, want %d", took, free, want)
		}
	}
}
