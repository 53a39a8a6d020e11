package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

var halfSpeed = flag.Bool("half-speed", false,
	"table, disks, fleets, sizing, beside: take half of each CPU's time away from the whole machine; it needs root")

// throttleKind is the kind of noise that runs throttle.
const throttleKind = "throttle"

// throttlePeriod is the time in which a CPU is taken away and given back once. It is far shorter
// than a put under load, so programs see a slow machine and no pauses. A cgroup's quota would stop
// them for several milliseconds at a time. On a single CPU, they would run fewer threads, and see
// that the other CPUs are idle.
//
// The period must not divide the kernel's tick. Otherwise each tick meets the same half, and
// /proc/stat shows no idle time.
const throttlePeriod = 1100 * time.Microsecond

// atHalfSpeed calls f while a second process of this program runs throttle.
func atHalfSpeed(f func() error) error {
	cmd, err := noiseSpec{Kind: throttleKind}.command(context.Background())
	if err != nil {
		return err
	}
	// Each CPU's thread keeps its processor of Go's while it sleeps, so the rest needs one more.
	cmd.Env = append(cmd.Env, fmt.Sprint("GOMAXPROCS=", runtime.NumCPU()+1))
	cmd.Stderr = os.Stderr
	lifeline, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	defer lifeline.Close()
	if err := startInRealTime(cmd); err != nil {
		return fmt.Errorf("-half-speed: %w", err)
	}

	err = f()
	return errors.Join(err, lifeline.Close(), cmd.Wait())
}

// startInRealTime starts cmd with a priority above that of all ordinary processes. All its threads
// inherit that, so none of them waits for another that the load keeps from running.
func startInRealTime(cmd *exec.Cmd) error {
	started := make(chan error)
	go func() {
		runtime.LockOSThread() // The thread ends with this goroutine, and its priority too.
		err := unix.SchedSetAttr(0, &unix.SchedAttr{Policy: unix.SCHED_FIFO, Priority: 1}, 0)
		if err != nil {
			started <- fmt.Errorf("get a real-time priority, which needs root: %w", err)
			return
		}
		started <- cmd.Start()
	}()
	return <-started
}

// throttle takes half of each CPU until its standard input is closed. So it cannot outlive the
// benchmark.
func throttle(ctx context.Context) error {
	var allowed unix.CPUSet
	if err := unix.SchedGetaffinity(0, &allowed); err != nil {
		return err
	}
	ended := make(chan error)
	for cpu, left := 0, allowed.Count(); left > 0; cpu++ {
		if allowed.IsSet(cpu) {
			left--
			go func() { ended <- takeHalfOf(cpu) }()
		}
	}
	go func() {
		_, err := io.Copy(io.Discard, os.Stdin)
		ended <- err
	}()
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
		return nil
	}
}

// takeHalfOf spins on a CPU in the first half of each period, and returns only with an error. All
// CPUs follow one clock, so the kernel gains nothing by moving a thread to another.
func takeHalfOf(cpu int) error {
	runtime.LockOSThread()
	var only unix.CPUSet
	only.Set(cpu)
	if err := unix.SchedSetaffinity(0, &only); err != nil {
		return fmt.Errorf("move to CPU %d: %w", cpu, err)
	}
	for {
		phase := time.Duration(time.Now().UnixNano()) % throttlePeriod
		if phase >= throttlePeriod/2 {
			rest := unix.NsecToTimespec(int64(throttlePeriod - phase))
			// After an ordinary system call, Go's monitor thread would wake every 20 µs, and at this
			// priority take much of the other half. After a signal, the loop sleeps again.
			_, _, _ = unix.RawSyscall(unix.SYS_NANOSLEEP, uintptr(unsafe.Pointer(&rest)), 0, 0)
		}
	}
}
