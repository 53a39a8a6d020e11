package keyspace

import (
	"sync/atomic"

	"flotilla/cmd/flotilla/internal/connect"
)

const (
	// maxWindow is the most keyspaces that a command changes at a time.
	maxWindow = 512
	// A change is quick if it takes less than 1/quickFraction of --timeout.
	quickFraction = 8
)

// window bounds the changes that a command has under way. It begins at connect.MaxParallel, and
// widens by one with each quick success.
//
// A node pays for the whole catalog once for each batch of changes: it copies and compares the
// table of groups, and a deletion also saves that table to the backup. With batches of a fixed
// size, ten times the keyspaces would cost a hundred times as much of that work. A cluster that is
// slow or failing keeps the narrow window, so its changes do not run into the timeout.
type window struct {
	// slots has a token for each change under way, and one for each slot that is still closed.
	slots  chan struct{}
	closed atomic.Int64
}

func newWindow() *window {
	w := &window{slots: make(chan struct{}, maxWindow)}
	w.closed.Store(maxWindow - connect.MaxParallel)
	for range w.closed.Load() {
		w.slots <- struct{}{}
	}
	return w
}

// enter waits until one more change may begin.
func (w *window) enter() { w.slots <- struct{}{} }

// leave ends a change.
func (w *window) leave(isQuickSuccess bool) {
	<-w.slots
	if isQuickSuccess && w.closed.Add(-1) >= 0 {
		<-w.slots
	}
}
