package keyspace

import (
	"testing"
	"time"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/connect"
)

func TestWindowIsWideOnlyWhileChangesSucceedQuickly(t *testing.T) {
	for name, tc := range map[string]struct {
		timeout, took time.Duration
		err           error
	}{
		"slow for the timeout": {5 * time.Second, time.Second, nil},
		"slow for any timeout": {time.Hour, time.Minute, nil},
		"refused":              {5 * time.Second, 0, client.ErrNotFound},
	} {
		w := newWindow(tc.timeout)
		widthAfter := func(changes int, took time.Duration, err error) int {
			for range changes {
				w.enter()
				w.leave(took, err)
			}
			return cap(w.slots) - len(w.slots)
		}
		if got := widthAfter(3, 0, nil); got != connect.MaxParallel+3 {
			t.Errorf("%s: three quick changes leave a window of %d", name, got)
		}
		if got := widthAfter(2*maxWindow, 0, nil); got != maxWindow {
			t.Errorf("%s: many quick changes leave a window of %d", name, got)
		}
		if got := widthAfter(2*maxWindow, tc.took, tc.err); got != connect.MaxParallel {
			t.Errorf("%s: the window narrows to %d", name, got)
		}
	}
}
