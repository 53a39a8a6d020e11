package keyspaces

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"flotilla/internal/testutil/testenv"
	"flotilla/mvcc/mvccwire"
)

func TestFillingIsLoggedWithoutAFlood(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		var f quotaLogger
		says := func(size int64, alarm bool, want string) {
			t.Helper()
			var out strings.Builder
			f.update(slog.New(slog.NewTextHandler(&out, nil)), 7, mvccwire.Summary{Size: size << 20, Quota: 100 << 20, NoSpace: alarm})
			if !strings.Contains(out.String(), want) || want == "" && out.Len() > 0 {
				t.Errorf("at %d MiB: got %q, want %q", size, out.String(), want)
			}
		}
		says(1, true, "")
		says(80, false, "80%")
		says(100, true, "is full")
		says(1, false, "")
		says(100, true, "")
		time.Sleep(freedLogInterval)
		says(1, false, "room again")
	})
}
