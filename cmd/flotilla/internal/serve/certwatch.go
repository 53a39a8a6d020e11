package serve

import (
	"context"
	"crypto/sha256"
	"os"
	"path/filepath"
	"time"

	"flotilla/internal/util/syncutil"
	"flotilla/internal/util/ticks"
)

// certificatePollInterval is the time between two checks of the files of a node's certificates.
const certificatePollInterval = 5 * time.Second

// certificateRetry is the time after which refused files are tried again although they have not
// changed.
const certificateRetry = time.Minute

// watchFiles returns a channel that is signalled when the files have changed and have then stayed
// the same for one interval, so that a key and its certificate are reloaded together. It compares
// contents, because a kubelet swaps a symlink above the files, and other tools preserve
// modification times.
func watchFiles(ctx context.Context, interval time.Duration, paths ...string) <-chan struct{} {
	changed := make(chan struct{}, 1)
	// loaded is the hash that was last signalled, and last is the hash at the previous poll.
	loaded := sumOfFiles(paths)
	go func() {
		for last := loaded; ticks.Sleep(ctx, interval) == nil; {
			now := sumOfFiles(paths)
			if now == last && now != loaded {
				loaded = now
				syncutil.Notify(changed)
			}
			last = now
		}
	}()
	return changed
}

// sumOfFiles returns one hash of all the files. An unreadable file counts as empty, and the reload
// reports what is wrong with it. For a directory it hashes the names and contents of its files.
func sumOfFiles(paths []string) [sha256.Size]byte {
	var all []byte
	for _, path := range paths {
		content, _ := os.ReadFile(path)
		all = append(append(all, content...), 0)
		files, _ := os.ReadDir(path)
		for _, file := range files {
			content, _ := os.ReadFile(filepath.Join(path, file.Name()))
			sum := sha256.Sum256(content)
			all = append(append(all, file.Name()...), sum[:]...)
		}
	}
	return sha256.Sum256(all)
}
