// Package clock makes the clocks of one Go process jump and drift while it runs. It needs Linux,
// but no root, and it never touches the machine's clock.
//
// Go reads the time without libc and without a system call, so the usual ways to intercept that do
// not work. Instead the program is built with Overlay, which patches the Go runtime to take an
// offset and a rate from a file. The test and the program both map that file into memory. The
// program's own source is unchanged. time.Now, timers, tickers and deadlines follow the file. Times
// that the kernel measures do not, such as TCP's retransmissions and the dates of files.
//
//	flag, err := clock.Overlay(ctx, dir) // then: go build FLAG ./cmd/server
//	c, err := clock.New(filepath.Join(dir, "node1.clock"))
//	cmd.Env = append(os.Environ(), c.Env())
//	c.Jump(-time.Hour)
package clock

import (
	"fmt"
	"math"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// variable is the environment variable that gives a patched runtime the path of the shared
	// file. Without it, the runtime uses the machine's clocks. It lacks the prefix FLOTILLA_,
	// because a node warns of variables with that prefix that are not settings.
	variable = "CHAOS_CLOCK"
	// Rates are stored as integers, in millionths, because the runtime reads the time in places
	// where it must not use floating point.
	million = 1_000_000

	minRate, maxRate = 0.01, 100
)

// shared is the content of the file, in the machine's byte order. The patch for the runtime,
// runtime.go.txt, declares the same struct.
//
// since is the machine's monotonic time at the last change, and lead is how far the process's
// monotonic clock was ahead then. excess is how much faster it runs, in millionths: a rate of 1.5
// is an excess of 500,000. jump is the sum of the wall clock's jumps. So when the machine's
// monotonic clock shows t nanoseconds, the process's clocks are ahead by:
//
//	monotonic: lead + (t-since)*excess/million
//	wall:      the same, plus jump
//
// A change of rate moves since to the present, so the monotonic clock neither jumps nor goes back.
// That holds only if no reader combines the old rate with a t from after the change. So version
// works as a seqlock. It is odd during a change. Writers and readers both read the machine's clock
// between two accesses to version, and a reader that saw it odd or changed tries again.
type shared struct {
	version, since, lead, excess, jump atomic.Int64

	// processes counts the processes that have attached to the file.
	processes atomic.Int64
}

// A Clock controls the time of the processes that were started with its Env. Its error persists
// while no process runs, so a restarted node finds its clock as wrong as before. Its methods may be
// called from any goroutine. After Close they have no effect.
type Clock struct {
	path string

	mu struct {
		sync.Mutex
		mapping []byte
		shared  *shared
	}
}

// New creates the file of a clock that shows the correct time. The file must not exist, and should
// not be on a disk into which the test injects faults.
func New(path string) (*Clock, error) {
	path, err := filepath.Abs(path)
	if err != nil {
		return nil, err
	}

	file, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, fmt.Errorf("create a clock: %w", err)
	}
	defer file.Close()

	const size = int(unsafe.Sizeof(shared{}))
	if _, err := file.Write(make([]byte, size)); err != nil {
		return nil, fmt.Errorf("create a clock: %w", err)
	}

	c := &Clock{path: path}
	c.mu.mapping, err = unix.Mmap(int(file.Fd()), 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err != nil {
		return nil, fmt.Errorf("map the clock %s: %w", path, err)
	}
	c.mu.shared = (*shared)(unsafe.Pointer(&c.mu.mapping[0]))
	return c, nil
}

// Env returns the entry for the environment of a process that is to have this clock.
func (c *Clock) Env() string { return variable + "=" + c.path }

// Processes counts the processes that have started with this clock. A program that was built
// without Overlay ignores the clock, and is not counted.
func (c *Clock) Processes() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return int(c.mu.shared.processes.Load())
}

// Jump moves the wall clock forwards, or backwards if by is negative. As on a real machine, the
// monotonic clock stays.
func (c *Clock) Jump(by time.Duration) {
	c.change(func(s *shared) { s.jump.Add(int64(by)) })
}

// Drift makes both clocks run at rate times the machine's speed from now on. The rate is from 0.01
// to 100.
func (c *Clock) Drift(rate float64) error {
	// The negated form also refuses NaN.
	if !(rate >= minRate && rate <= maxRate) {
		return fmt.Errorf("a clock's rate must be from %v to %v, not %v", minRate, maxRate, rate)
	}
	c.change(func(s *shared) { s.excess.Store(int64(math.Round((rate - 1) * million))) })
	return nil
}

// Heal gives both clocks the machine's speed, and makes the wall clock jump to the correct time.
// The monotonic clock keeps the lead that it has gained.
func (c *Clock) Heal() {
	c.change(func(s *shared) {
		s.excess.Store(0)
		s.jump.Store(-s.lead.Load())
	})
}

// change brings lead up to the present and applies edit. Readers retry until it is done.
func (c *Clock) change(edit func(*shared)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.mu.shared
	s.version.Add(1)
	defer s.version.Add(1)
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // fails only for an unknown clock
	passed := now.Nano() - s.since.Swap(now.Nano())
	excess := s.excess.Load()
	// This adds passed*excess/million, in two parts so that the product cannot overflow.
	s.lead.Add(passed/million*excess + passed%million*excess/million)
	edit(s)
}

// Close unmaps the file and leaves it in place. Running processes keep the clock as it is.
func (c *Clock) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	mapping := c.mu.mapping
	if mapping == nil {
		return nil
	}
	c.mu.mapping, c.mu.shared = nil, new(shared)
	return unix.Munmap(mapping)
}
