package main

import (
	"io/fs"
	"log/slog"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func TestDeniedFileEndsRestarts(t *testing.T) {
	for socket, want := range map[string]int{"": exitUnavailable, filepath.Join(t.TempDir(), "s"): exitUsage} {
		t.Setenv("NOTIFY_SOCKET", socket)
		d := systemd{log: slog.New(slog.DiscardHandler)}
		d.waiting()
		err := d.ended(&fs.PathError{Op: "open", Path: "catalog.db", Err: syscall.EACCES})
		if code := classify(err).code; code != want || socket != "" && !strings.Contains(d.status, "chown") {
			t.Errorf("socket %q: exit code %d, status %q", socket, code, d.status)
		}
	}
}
