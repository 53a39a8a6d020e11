// Package alarm makes a timer or a deadline punctual.
//
// An idle Go process on Linux waits in epoll, whose timeout counts whole milliseconds. So a timer
// is up to a millisecond late, which would double a simulated delay of that size. An Alarm is a
// timerfd that ends the wait. The runtime then runs the timers that are due.
package alarm

import (
	"fmt"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// Alarm wakes the Go runtime at a set time. It is not safe for concurrent use.
type Alarm struct {
	fd   int
	file *os.File // registers fd with the runtime, and is never read
	due  time.Time
}

// New returns an alarm that is not set.
func New() (*Alarm, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("make a timerfd: %w", err)
	}
	return &Alarm{fd: fd, file: os.NewFile(uintptr(fd), "alarm")}, nil
}

// Set wakes the runtime at due, in place of the time set before. A time in the past does nothing.
func (a *Alarm) Set(due time.Time) {
	const margin = 10 * time.Microsecond // The timer must be due when the runtime wakes.
	if wait := time.Until(due); wait > 0 && !due.Equal(a.due) {
		a.due = due
		// If this fails, the timer is merely late.
		_ = unix.TimerfdSettime(a.fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(wait + margin))}, nil)
	}
}

// Close releases the timerfd.
func (a *Alarm) Close() error { return a.file.Close() }
