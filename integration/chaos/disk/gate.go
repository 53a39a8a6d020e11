package disk

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

// killPollInterval is how often a waiting call checks whether its thread was killed, once the
// kernel has reported a signal.
const killPollInterval = 20 * time.Millisecond

// faults are those that act on calls. The zero value is a healthy disk.
type faults struct {
	delay   time.Duration
	hung    bool
	failing Calls
	// syncTime is the least time that a sync takes. It is a trait of the disk and no fault, so
	// Disk.Heal does not reset it.
	syncTime time.Duration
}

// delayOf returns how long a call takes unless the disk hangs.
func (f faults) delayOf(call Calls) time.Duration {
	switch call {
	case Reads:
		return 0
	case Syncs:
		return max(f.delay, f.syncTime)
	}
	return f.delay
}

// gate applies the faults to calls. A call is a read, write or sync that a thread of the node has
// made, and that the kernel has handed to this file system. Each call passes the gate before it
// reaches the real files. A call waits at the gate without holding any lock, so other calls go on.
type gate struct {
	mu      sync.Mutex
	faults  faults
	changed chan struct{} // closed and replaced when the faults change
	stats   Stats
}

func newGate() *gate { return &gate{changed: make(chan struct{})} }

func (g *gate) set(change func(*faults)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	change(&g.faults)
	close(g.changed)
	g.changed = make(chan struct{})
}

// currentFaults returns the current faults, and a channel that is closed when they change.
func (g *gate) currentFaults() (faults, <-chan struct{}) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.faults, g.changed
}

func (g *gate) counts() Stats {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.stats
}

func (g *gate) count(counter *int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	*counter++
}

// pass holds a call of a thread for as long as the faults say. It returns EIO if the call is to
// fail, and EINTR if the thread was killed meanwhile. The kernel closes signalled when the thread
// gets a signal.
func (g *gate) pass(call Calls, thread uint32, signalled <-chan struct{}) syscall.Errno {
	switch call {
	case Reads:
		g.count(&g.stats.Reads)
	case Writes:
		g.count(&g.stats.Writes)
	case Syncs:
		g.count(&g.stats.Syncs)
	}

	f, _ := g.currentFaults()
	if f.hung || f.delayOf(call) > 0 {
		if f.hung {
			g.count(&g.stats.Hung)
		} else {
			g.count(&g.stats.Delayed)
		}
		if !g.wait(call, thread, signalled) {
			return syscall.EINTR
		}
		f, _ = g.currentFaults()
	}
	if f.failing&call != 0 {
		g.count(&g.stats.Failed)
		return syscall.EIO
	}
	return 0
}

// wait returns true when the call may go on, and false if its thread was killed.
//
// A killed thread cannot end before its call is answered. The kernel reports only the first signal,
// and does not say which signal it was. Go sends its threads harmless signals all the time, which a
// real disk ignores. So after the first signal, wait polls for a pending SIGKILL.
func (g *gate) wait(call Calls, thread uint32, signalled <-chan struct{}) bool {
	began := time.Now()
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for {
		f, changed := g.currentFaults()
		// While the disk hangs, only a change of the faults or a signal matters, so the timer is
		// merely long.
		pause := time.Hour
		if !f.hung {
			pause = f.delayOf(call) - time.Since(began)
			if pause <= 0 {
				return true
			}
		}
		// signalled is set to nil below, once the first signal has come.
		if signalled == nil {
			if killed(thread) {
				return false
			}
			pause = min(pause, killPollInterval)
		}

		timer.Reset(pause)
		select {
		case <-changed:
		case <-timer.C:
		case <-signalled:
			signalled = nil
		}
	}
}

// killed reports whether SIGKILL is pending for a thread. The kernel sets it for all threads of a
// process that ends, for any reason. A thread that cannot be found counts as killed, so that
// nothing waits for ever.
func killed(thread uint32) bool {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", thread))
	if err != nil {
		return true
	}
	for line := range strings.Lines(string(status)) {
		// These lines have the pending signals of the thread and of its process, as masks in which
		// signal n is bit n-1.
		if name, value, _ := strings.Cut(line, ":"); name == "SigPnd" || name == "ShdPnd" {
			mask, _ := strconv.ParseUint(strings.TrimSpace(value), 16, 64)
			if mask&(1<<(syscall.SIGKILL-1)) != 0 {
				return true
			}
		}
	}
	return false
}
