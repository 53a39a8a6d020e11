// Package syncs counts the fsync and fdatasync calls of unmodified programs. It needs Linux.
//
// The kernel counts the calls with tracepoint counters, which are attached to one thread. The
// processes that this thread starts inherit them, so no other process is counted.
package syncs

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Parent is an operating system thread whose syncs are counted, together with those of the
// processes that it starts. To start such a process, do so inside Do. Do may be called from any
// goroutine.
type Parent struct {
	work     chan func()
	counters []*os.File
	// uncounted is why syncs cannot be counted here, or nil.
	uncounted error
}

// NewParent starts a Parent.
func NewParent() *Parent {
	p := &Parent{work: make(chan func())}
	go func() {
		runtime.LockOSThread() // never unlocked, so that the thread ends with its counters
		for f := range p.work {
			f()
		}
	}()
	p.uncounted = p.Do(func() error { return errors.Join(p.count("fsync"), p.count("fdatasync")) })
	return p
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

// Close ends the thread. Call it once, and only after the children have ended.
func (p *Parent) Close() (err error) {
	for _, counter := range p.counters {
		err = errors.Join(err, counter.Close())
	}
	close(p.work)
	return err
}
