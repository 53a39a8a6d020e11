package serve

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

// A kubelet writes the files to a new directory, and then swaps the link that their names lead
// through.
func TestSwappedCertificatesAreNoticedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		in := func(names ...string) string { return filepath.Join(dir, filepath.Join(names...)) }
		publish := func(version string) {
			err := errors.Join(
				os.Mkdir(in(version), 0o700),
				os.WriteFile(in(version, "node.crt"), []byte(version), 0o600),
				os.Symlink(version, in("..data_tmp")),
				os.Rename(in("..data_tmp"), in("..data")),
			)
			must(t, err)
		}
		publish("first")
		changed := watchFiles(t.Context(), time.Second, in("..data", "node.crt"), "")
		noticed := func(within time.Duration) bool {
			select {
			case <-changed:
				return true
			case <-time.After(within):
				return false
			}
		}
		if noticed(time.Minute + time.Millisecond) {
			t.Error("files that have not changed are reloaded")
		}

		publish("second")
		if noticed(1500*time.Millisecond) || !noticed(time.Second) || noticed(time.Minute) {
			t.Error("a change must be noticed once, at the second poll after it")
		}
	})
}
