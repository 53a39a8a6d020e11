// Package syncs counts and delays the fsync and fdatasync calls of unmodified programs. It
// needs Linux.
//
// The kernel counts the calls with tracepoint counters, and a seccomp filter intercepts them to
// delay them. Both are attached to one thread. The processes that this thread starts inherit them,
// so every program is treated alike, and no other process is touched.
package syncs

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Parent is an operating system thread whose syncs are counted and delayed, together with those of
// the processes that it starts. To start such a process, do so inside Do. Do may be called from any
// goroutine.
type Parent struct {
	work     chan func()
	counters []*os.File
	// uncounted is why syncs cannot be counted here, or nil.
	uncounted error
	delayer   *delayer // nil without a delay
}

// NewParent starts a Parent. Each sync of its thread or of its children is held back for delay
// before it begins. A delay other than 0 needs Linux 5.19.
func NewParent(delay time.Duration) (*Parent, error) {
	p := &Parent{work: make(chan func())}
	go func() {
		runtime.LockOSThread() // never unlocked, because a filter cannot be taken off a thread
		for f := range p.work {
			f()
		}
	}()
	err := p.Do(func() (err error) {
		p.uncounted = p.count("fsync")
		if p.uncounted == nil {
			p.uncounted = p.count("fdatasync")
		}
		if delay > 0 {
			p.delayer, err = startDelayer(delay)
		}
		return err
	})
	if err != nil {
		return nil, errors.Join(err, p.Close())
	}
	return p, nil
}

// Do calls f on the thread.
func (p *Parent) Do(f func() error) error {
	done := make(chan error)
	p.work <- func() { done <- f() }
	return <-done
}

// count opens a counter of the named system call, for the calling thread and its children.
func (p *Parent) count(call string) error {
	text, err := os.ReadFile("/sys/kernel/tracing/events/syscalls/sys_enter_" + call + "/id")
	if err != nil {
		return err
	}

	id, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64)
	if err != nil {
		return err
	}

	event := unix.PerfEventAttr{
		Type:   unix.PERF_TYPE_TRACEPOINT,
		Config: id,
		Bits:   unix.PerfBitInherit,
	}
	// The arguments mean the calling thread (0), any processor (-1) and no group of events (-1).
	fd, err := unix.PerfEventOpen(&event, 0, -1, -1, unix.PERF_FLAG_FD_CLOEXEC)
	if err == nil {
		p.counters = append(p.counters, os.NewFile(uintptr(fd), call))
	}
	return err
}

// Count returns the number of syncs that the thread and its children have made so far.
func (p *Parent) Count() (sum uint64, err error) {
	if p.uncounted != nil {
		return 0, fmt.Errorf("count syncs, which needs root and a mounted tracefs: %w", p.uncounted)
	}
	for _, counter := range p.counters {
		var n uint64
		if err := binary.Read(counter, binary.NativeEndian, &n); err != nil {
			return 0, err
		}
		sum += n
	}
	return sum, nil
}

// probes is the number of syncs that Probe makes.
const probes = 51

// Probe measures how long a sync in dir takes, including the delay. It repeatedly overwrites one
// page of a temporary file and syncs it on the thread, and returns the median time.
func (p *Parent) Probe(dir string) (time.Duration, error) {
	file, err := os.CreateTemp(dir, "sync-probe-")
	if err != nil {
		return 0, err
	}

	took := make([]time.Duration, probes)
	page := make([]byte, 4096)
	err = p.Do(func() error {
		for i := range took {
			if _, err := file.WriteAt(page, 0); err != nil {
				return err
			}
			began := time.Now()
			if err := unix.Fdatasync(int(file.Fd())); err != nil {
				return err
			}
			took[i] = time.Since(began)
		}
		return nil
	})
	slices.Sort(took)
	return took[probes/2], errors.Join(err, file.Close(), os.Remove(file.Name()))
}

// Close ends the thread. Call it once, and only after the children have ended, because with a delay
// their syncs would fail from then on.
func (p *Parent) Close() (err error) {
	if p.delayer != nil {
		err = p.delayer.stop()
	}
	for _, counter := range p.counters {
		err = errors.Join(err, counter.Close())
	}
	close(p.work)
	return err
}
