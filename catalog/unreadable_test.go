package catalog

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// Without its meta pages, bbolt panics while it begins a transaction, and keeps its locks.
func TestCloseAfterAFaultInTheMetaPages(t *testing.T) {
	path := filepath.Join(t.TempDir(), "catalog.db")
	c, err := Open(path, Options{})
	must(t, err)
	whole, err := os.ReadFile(path)
	must(t, errors.Join(err, os.Truncate(path, 0)))
	if err := c.write(update{}); !errors.Is(err, ErrFenced) {
		t.Fatalf("got %v, want ErrFenced", err)
	}

	closed := make(chan error, 1)
	go func() { closed <- c.Close() }()
	select {
	case err = <-closed:
	case <-time.After(30 * time.Second):
		t.Fatal("Close hangs")
	}

	must(t, errors.Join(err, os.WriteFile(path, whole, 0o600)))
	c, err = Open(path, Options{})
	if err != nil {
		t.Fatalf("with a disk that works again: %v", err)
	}
	c.Close()
}
