package keyspaces

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/internal/format/mvccwire"
)

func TestFillingIsLoggedWithoutAFlood(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var f quotaLogger
		wantLog := func(size int64, alarm bool, want string) {
			t.Helper()
			var out strings.Builder
			f.update(slog.New(slog.NewTextHandler(&out, nil)), 7, mvccwire.Summary{
				Size:    size << 20,
				Quota:   100 << 20,
				NoSpace: alarm,
			})
			if !strings.Contains(out.String(), want) || want == "" && out.Len() > 0 {
				t.Errorf("at %d MiB: got %q, want %q", size, out.String(), want)
			}
		}
		wantLog(1, true, "")
		wantLog(80, false, "80%")
		wantLog(100, true, "is full")
		wantLog(1, false, "")
		wantLog(100, true, "")
		time.Sleep(freedLogInterval)
		wantLog(1, false, "free quota again")
	})
}
