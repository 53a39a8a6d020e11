package testbed

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"syscall"
)

// Process is one run of a server's program. Its output is appended to a log file. One goroutine
// copies the standard output there, and looks for the "ready line", which flotilla prints once it
// is ready to serve. That goroutine then waits for the process to end, and records the Exit. The
// methods of Process are safe for concurrent use.
type Process struct {
	cmd     *exec.Cmd
	logPath string
	sent    atomic.Int32  // the last signal that Kill or Stop has sent
	ready   chan struct{} // closed at flotilla's ready line
	done    chan struct{} // closed when the process is gone
	exit    Exit          // valid after done
}

// Exit says how a process ended.
type Exit struct {
	// Code is the exit code, or 128 plus the number of the signal, as in a shell.
	Code int
	// LastLines are the last two lines of the log. If flotilla has failed, they hold its error and
	// its advice on what to do.
	LastLines string
}

// If a signal has ended a process, its exit code is signaled plus the signal's number. terminated
// and Killed are the codes for SIGTERM and SIGKILL.
const (
	signaled   = 128
	terminated = signaled + int(syscall.SIGTERM)
	Killed     = signaled + int(syscall.SIGKILL)
)

// StartProcess runs bin with args, and appends its output to logPath.
func StartProcess(bin, logPath string, args ...string) (*Process, error) {
	return start(Command(context.Background(), bin, args...), logPath, nil)
}

// start runs cmd, and appends its output to logPath. If the process ends without Kill or Stop,
// start calls exited, unless that is nil.
func start(cmd *exec.Cmd, logPath string, exited func(Exit)) (*Process, error) {
	log, err := os.OpenFile(logPath, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, err
	}

	cmd.Stderr = log
	stdout, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("start %s: %w", cmd.Path, err), log.Close())
	}

	p := &Process{cmd: cmd, logPath: logPath, ready: make(chan struct{}), done: make(chan struct{})}
	go func() {
		defer close(p.done)
		defer log.Close()
		p.copyOutput(log, stdout)
		if p.reap() && exited != nil {
			exited(p.exit)
		}
	}()
	return p, nil
}

// copyOutput copies stdout to log until it ends. It closes p.ready when the ready line passes.
func (p *Process) copyOutput(log io.Writer, stdout io.Reader) {
	for lines := bufio.NewScanner(io.TeeReader(stdout, log)); lines.Scan(); {
		if strings.HasPrefix(lines.Text(), "ready ") {
			close(p.ready)
			break
		}
	}
	_, _ = io.Copy(log, stdout)
}

// reap waits for the process and sets p.exit. It returns true if the process has ended for another
// reason than Kill or Stop. A process counts as such if it has failed on its own just before the
// SIGKILL of Kill reached it.
func (p *Process) reap() (unasked bool) {
	_ = p.cmd.Wait() // ProcessState has the result
	lines := strings.Split(p.logTail(), "\n")
	p.exit = Exit{Code: p.cmd.ProcessState.ExitCode(), LastLines: strings.Join(lines[max(0, len(lines)-2):], " ")}
	if status := p.cmd.ProcessState.Sys().(syscall.WaitStatus); status.Signaled() {
		p.exit.Code = signaled + int(status.Signal())
	}
	sent := syscall.Signal(p.sent.Load())
	stopped := sent == syscall.SIGTERM
	killed := sent == syscall.SIGKILL && p.exit.Code == Killed
	return !stopped && !killed
}

func (p *Process) logTail() string {
	log, err := os.Open(p.logPath)
	if err != nil {
		return err.Error()
	}
	defer log.Close()
	_, _ = log.Seek(-2000, io.SeekEnd) // fails if the log is shorter, and then all of it is read
	tail, _ := io.ReadAll(log)
	return strings.TrimSpace(string(tail))
}

// WaitReady blocks until flotilla has printed its ready line. It returns an error if the process or
// ctx ends first.
func (p *Process) WaitReady(ctx context.Context) error {
	select {
	case <-p.ready:
		return nil
	case <-p.done:
		return fmt.Errorf("not ready: it ended with code %d; %s ends with: %s", p.exit.Code, p.logPath, p.logTail())
	case <-ctx.Done():
		return fmt.Errorf("not ready: %w; %s ends with: %s", ctx.Err(), p.logPath, p.logTail())
	}
}

// Wait blocks until the process has ended.
func (p *Process) Wait(ctx context.Context) (Exit, error) {
	select {
	case <-p.done:
		return p.exit, nil
	case <-ctx.Done():
		return Exit{Code: -1}, fmt.Errorf("still running: %w; %s ends with: %s", ctx.Err(), p.logPath, p.logTail())
	}
}

// Pid returns the process's id.
func (p *Process) Pid() int { return p.cmd.Process.Pid }

// Signal sends sig. It is no error if the process has ended.
func (p *Process) Signal(sig syscall.Signal) error {
	if err := p.cmd.Process.Signal(sig); !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	return nil
}

func (p *Process) end(sig syscall.Signal) error {
	p.sent.Store(int32(sig))
	return p.Signal(sig)
}

// Kill sends SIGKILL, and waits until the process is gone.
func (p *Process) Kill() error {
	err := p.end(syscall.SIGKILL)
	<-p.done
	return err
}

// Stop sends SIGTERM, and waits until the process is gone.
func (p *Process) Stop(ctx context.Context) (Exit, error) {
	if err := p.end(syscall.SIGTERM); err != nil {
		return Exit{Code: -1}, err
	}
	return p.Wait(ctx)
}

func (p *Process) running() bool {
	select {
	case <-p.done:
		return false
	default:
		return true
	}
}
