package serve

import (
	"io/fs"
	"log/slog"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"flotilla/cmd/flotilla/internal/exit"
)

func TestDeniedFileEndsRestarts(t *testing.T) {
	for socket, want := range map[string]int{"": exit.Unavailable, filepath.Join(t.TempDir(), "s"): exit.Usage} {
		t.Setenv("NOTIFY_SOCKET", socket)
		d := systemd{log: slog.New(slog.DiscardHandler)}
		d.waiting()
		err := d.ended(&fs.PathError{Op: "open", Path: "catalog.db", Err: syscall.EACCES})
		code := exit.Classify(err).Code
		if code != want || socket != "" && !strings.Contains(d.status, "chown") {
			t.Errorf("socket %q: exit code %d, status %q", socket, code, d.status)
		}
	}
}
