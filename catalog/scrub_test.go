package catalog

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"flotilla/internal/testutil/disktest"
)

const anAddress = "127.0.0.1:7402"

// repairsOnce scrubs c twice.
func repairsOnce(t *testing.T, c *Catalog) {
	t.Helper()
	for _, want := range []bool{true, false} {
		if repaired, err := c.Scrub(func(int) error { return nil }); repaired != want || err != nil {
			t.Fatalf("repaired: %v, %v; want %v", repaired, err, want)
		}
	}
}

func TestScrubRepairsTheDiskFromThePageCache(t *testing.T) {
	disk := disktest.NewDisk(t)
	c := open(t, filepath.Join(disk.Dir, "catalog.db"), Options{})
	must(t, c.Bootstrap(testBootstrap()))
	left := disk.Corrupt(anAddress)
	repairsOnce(t, c)
	if left() != 0 {
		t.Error("the disk is still damaged")
	}
}

func TestScrubReplacesADamagedCatalog(t *testing.T) {
	c, path := bootstrapped(t)
	for _, text := range []string{anAddress, "group 0000"} {
		content, err := os.ReadFile(path)
		must(t, err)
		_, err = c.mu.file.WriteAt(bytes.ReplaceAll(content, []byte(text), make([]byte, len(text))), 0)
		must(t, err)
		repairsOnce(t, c)
		_, err = c.NextIncarnation()
		must(t, err)
	}

	if _, err := Inspect(path, time.Millisecond); !errors.As(err, new(*InUseError)) {
		t.Errorf("the new file is not locked: %v", err)
	}
	must(t, c.Close())
	v := open(t, path, Options{}).View()
	want := c.View()
	if v.Incarnation != 2 || !bytes.Equal(stateRecords(v).seal(), stateRecords(want).seal()) {
		t.Errorf("after a restart: %+v, want %+v", v, want)
	}
}
