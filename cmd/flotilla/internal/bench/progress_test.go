package bench

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/testutil/testenv"
)

// Stderr escapes control characters, which must not include the carriage return that redraws a line
// of progress.
func TestBenchRedrawsItsProgressOnATerminal(t *testing.T) {
	for name, show := range map[string]func(context.Context, *shell.Shell){
		"kv": func(ctx context.Context, sh *shell.Shell) { (&kvBench{sh: sh}).progress(ctx) },
		"keyspaces": func(_ context.Context, sh *shell.Shell) {
			newLoadRun(sh, loadPlan{}, "keyspace").progress.Working("0 ops/s")
		},
	} {
		var stderr strings.Builder
		synctest.Test(t, func(t *testing.T) {
			ctx := testenv.Context(t, 1500*time.Millisecond)
			show(ctx, &shell.Shell{Err: escape.Writer{To: &stderr}, Terminal: true, ErrTerminal: true})
		})
		got := stderr.String()
		if !strings.HasPrefix(got, "\r") || !strings.Contains(got, "0 ops/s") || strings.Contains(got, `\u`) {
			t.Errorf("%s: %q", name, got)
		}
	}
}
