package keyspace

import (
	"sync"
	"time"

	"flotilla/cmd/flotilla/internal/connect"
)

const (
	// maxWindow is the most keyspaces that a command changes at a time.
	maxWindow = 512
	// A change is quick if it takes less than 1/quickFraction of --timeout, and than maxQuick.
	quickFraction = 8
	maxQuick      = 2 * time.Second
)

// window bounds the changes that a command has under way. It begins at connect.MaxParallel. It
// widens by one with each quick success, and narrows again by one with any other outcome.
//
// A node pays for the whole catalog once for each batch of changes: it copies and compares the
// table of groups, and a deletion also saves that table to the backup. With batches of a fixed
// size, ten times the keyspaces would cost a hundred times as much of that work. A cluster that is
// slow or failing gets the narrow window, so that few changes run into the timeout.
type window struct {
	// slots has a token for each change under way, and one for each slot that is still closed.
	slots chan struct{}
	quick time.Duration

	mu    sync.Mutex
	width int
}

func newWindow(timeout time.Duration) *window {
	w := &window{
		slots: make(chan struct{}, maxWindow),
		quick: min(timeout/quickFraction, maxQuick),
		width: connect.MaxParallel,
	}
	for range maxWindow - w.width {
		w.slots <- struct{}{}
	}
	return w
}

// enter waits until one more change may begin.
func (w *window) enter() { w.slots <- struct{}{} }

// leave ends a change, which has taken that long and had the outcome err.
func (w *window) leave(took time.Duration, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	step := -1
	if err == nil && took < w.quick {
		step = 1
	}
	was := w.width
	w.width = min(max(was+step, connect.MaxParallel), maxWindow)
	// Take out the change's own token, and one more or one fewer if the width has changed.
	for range 1 + w.width - was {
		<-w.slots
	}
}
