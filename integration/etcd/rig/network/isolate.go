package network

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"syscall"

	"golang.org/x/sys/unix"
)

// An isolated program runs in Linux namespaces of its own, so that the devices, mounts and
// processes that it makes cannot outlive it. It consists of three processes of one executable:
//
//   - The outer process is what the user started. It stays in the machine's namespaces, and starts
//     the keeper.
//   - The keeper is process 1 of the new namespaces, and starts the worker. When it ends, the
//     kernel kills all processes in them, and removes their mounts and devices. It ends when the
//     worker or the outer process does. Until then it reaps orphaned processes, as init would.
//   - The worker returns from Isolate and does the program's work.
//
// roleVariable is the environment variable that tells the keeper and the worker which they are.
const roleVariable = "FLOTILLA_CHAOS_ROLE"

// parentPipeFD is the descriptor of a pipe that the keeper reads. Only the outer process holds its
// other end, so the read returns when that process has gone.
const parentPipeFD = 3

// exitBroken is the exit code if the namespaces exist but the worker cannot be run in them. env(1)
// uses the same code for its own failures.
const exitBroken = 125

var passedSignals = []os.Signal{unix.SIGHUP, unix.SIGINT, unix.SIGQUIT, unix.SIGTERM, unix.SIGUSR1, unix.SIGUSR2}

// Isolation says whether this process has namespaces of its own. The zero value has none.
type Isolation struct {
	inside bool
	why    error
}

// Err returns nil inside the namespaces, and otherwise the reason why there are none.
func (i Isolation) Err() error {
	if i.inside || i.why != nil {
		return i.why
	}
	return errors.New("the program has not asked for namespaces")
}

// Isolate runs the program again, with the same arguments, in network, mount and pid namespaces of
// its own. It returns only in that new process. Everything before the call runs in each process, so
// call it before anything that must happen only once.
//
// The calling process passes signals on, and exits with the new process's exit code, or with 128
// plus the number of the signal that ended it. When either process ends, for any reason, every
// process and mount inside the namespaces ends too.
//
// Inside there is no standard input and no network route to the outside, so anything that has to be
// downloaded, such as Go modules, must be there before. If the namespaces cannot be made, Isolate
// returns in the calling process, and Err says why.
func Isolate() Isolation {
	switch role := os.Getenv(roleVariable); {
	case role == "worker" && os.Getppid() == 1:
		_ = os.Unsetenv(roleVariable)
		return Isolation{inside: true}
	case role == "keeper" && os.Getpid() == 1:
		code, err := keeperMain()
		if err != nil {
			fmt.Fprintln(os.Stderr, "set up the namespaces:", err)
			code = exitBroken
		}
		os.Exit(code)
	case os.Geteuid() != 0:
		return Isolation{why: errors.New("namespaces need root")}
	}

	code, err := runKeeper()
	if err != nil {
		return Isolation{why: fmt.Errorf("make namespaces, which needs CAP_SYS_ADMIN: %w", err)}
	}
	os.Exit(code)
	panic("unreachable")
}

// Restarted reports whether this process is the keeper or the worker, and not the one that the user
// started. Call it before Isolate, which clears the variable that it reads.
func Restarted() bool {
	role := os.Getenv(roleVariable)
	return (role == "worker" && os.Getppid() == 1) || (role == "keeper" && os.Getpid() == 1)
}

// runKeeper runs in the outer process. It starts the keeper, waits for it, and returns its exit
// code. It returns an error only if nothing was started.
func runKeeper() (code int, err error) {
	theirs, ours, err := os.Pipe()
	if err != nil {
		return 0, err
	}
	defer theirs.Close()
	defer ours.Close()

	keeper := reexec("keeper")
	keeper.ExtraFiles = []*os.File{theirs}
	// The keeper gets a process group of its own. Otherwise a terminal's Ctrl-C would reach the
	// worker three times: directly, and passed on by each of the two other processes. It would also
	// reach the processes that the worker starts.
	keeper.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: unix.CLONE_NEWNET | unix.CLONE_NEWNS | unix.CLONE_NEWPID,
		Setpgid:    true,
	}
	if err := startWithSignals(keeper); err != nil {
		return 0, err
	}

	_ = keeper.Wait()
	if keeper.ProcessState == nil {
		return exitBroken, nil
	}
	return exitCode(keeper.ProcessState.Sys().(syscall.WaitStatus)), nil
}

// keeperMain is the main function of the keeper. It returns the worker's exit code.
func keeperMain() (code int, err error) {
	unix.CloseOnExec(parentPipeFD)
	go func() {
		// This blocks until the outer process has gone. Exiting then ends everything in the
		// namespaces.
		_, _ = io.Copy(io.Discard, os.NewFile(parentPipeFD, "lifeline"))
		os.Exit(128 + int(unix.SIGKILL))
	}()
	// A new mount namespace still shares mounts with the old one, until they are made private.
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return 0, fmt.Errorf("make the mounts private: %w", err)
	}

	if err := unix.Mount("proc", "/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
		return 0, fmt.Errorf("mount /proc: %w", err)
	}
	if err := raiseLoopback(); err != nil {
		return 0, fmt.Errorf("bring up the loopback device: %w", err)
	}

	worker := reexec("worker")
	if err := startWithSignals(worker); err != nil {
		return 0, err
	}

	for {
		// As process 1, the keeper must collect every child that ends, and not just the worker.
		var status syscall.WaitStatus
		pid, err := syscall.Wait4(-1, &status, 0, nil)
		if pid == worker.Process.Pid {
			return exitCode(status), nil
		}
		if err != nil && err != unix.EINTR {
			return 0, fmt.Errorf("wait for the worker: %w", err)
		}
	}
}

// reexec prepares this program to run in another role.
func reexec(role string) *exec.Cmd {
	return &exec.Cmd{
		Path: "/proc/self/exe", Args: os.Args, Env: append(os.Environ(), roleVariable+"="+role),
		Stdout: os.Stdout, Stderr: os.Stderr,
	}
}

// startWithSignals starts cmd, and passes signals on to it until this process ends.
func startWithSignals(cmd *exec.Cmd) error {
	signals := make(chan os.Signal, len(passedSignals))
	signal.Notify(signals, passedSignals...)
	if err := cmd.Start(); err != nil {
		signal.Stop(signals)
		return err
	}
	go func() {
		for s := range signals {
			_ = cmd.Process.Signal(s)
		}
	}()
	return nil
}

func exitCode(status syscall.WaitStatus) int {
	if status.Signaled() {
		return 128 + int(status.Signal())
	}
	return status.ExitStatus()
}

// raiseLoopback brings the loopback device up. It does not use ip(8), because a machine without
// that program must still be able to run its tests on loopback addresses.
func raiseLoopback() error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	request, err := unix.NewIfreq("lo")
	if err != nil {
		return err
	}
	request.SetUint16(unix.IFF_UP | unix.IFF_LOOPBACK)
	return unix.IoctlIfreq(fd, unix.SIOCSIFFLAGS, request)
}
