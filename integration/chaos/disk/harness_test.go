package disk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
)

const (
	// role is the environment variable that tells a copy of the test program what to be.
	role = "CHAOS_DISK_TEST_ROLE"
	// timeout is how long a test waits for what should happen at once.
	timeout = 30 * time.Second
)

// TestMain runs the tests in a mount namespace of their own if it may, so that no mount
// outlives them.
func TestMain(m *testing.M) {
	switch os.Getenv(role) {
	case "map":
		exitWith(printMapped(os.Args[1]))
	case "serve":
		exitWith(serveHung(os.Args[1]))
	case "":
		cmd := self("test", os.Args[1:]...)
		cmd.Stdout = os.Stdout
		cmd.Stderr = os.Stderr
		cmd.SysProcAttr.Unshareflags = syscall.CLONE_NEWNS
		if cmd.Start() == nil {
			exitWith(cmd.Wait())
		}
	}
	m.Run()
}

func exitWith(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

func self(as string, args ...string) *exec.Cmd {
	cmd := exec.Command("/proc/self/exe", args...)
	cmd.Env = append(os.Environ(), role+"="+as)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

// printMapped reads a file as bbolt does.
func printMapped(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	b, err := syscall.Mmap(int(f.Fd()), 0, int(info.Size()), syscall.PROT_READ, syscall.MAP_SHARED)
	if err != nil {
		return err
	}
	_, err = fmt.Print(string(b))
	return err
}

// serveHung is a driver that dies while its child waits for a hung disk. The child prints "free"
// when its call returns.
func serveHung(dir string) error {
	d, err := Mount(dir, 1)
	if err != nil {
		return err
	}
	child := exec.Command("sh", "-c", `true >"$0/f"; echo free`, dir)
	child.Stdout = os.Stdout
	if err := errors.Join(d.Hang(), child.Start()); err != nil {
		return err
	}
	for d.Stats().Hung == 0 {
		time.Sleep(time.Millisecond)
	}
	return syscall.Kill(os.Getpid(), syscall.SIGKILL)
}

var must = testenv.Must

func mounted(t testing.TB, seed uint64) *Disk {
	t.Helper()
	d, err := Mount(filepath.Join(t.TempDir(), "disk"), seed)
	testenv.Require(t, !errors.Is(err, ErrNoFUSE), "FUSE: %v", err)
	must(t, err)
	t.Cleanup(func() { must(t, d.Close()) })
	return d
}

// onBoth runs a test on a mounted disk and on a plain one.
func onBoth(t *testing.T, test func(*testing.T, *Disk)) {
	t.Run("mounted", func(t *testing.T) { test(t, mounted(t, 1)) })
	t.Run("plain", func(t *testing.T) {
		d, err := Plain(t.TempDir(), 1)
		must(t, err)
		test(t, d)
	})
}

// shell prepares a script that runs in the disk's root. Only other processes use a mount, as the
// package's comment demands.
func shell(ctx context.Context, d *Disk, script string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "sh", "-ec", `cd "$0"; `+script, d.Dir())
	cmd.Env, cmd.WaitDelay = append(os.Environ(), "LC_ALL=C"), timeout
	return cmd
}

// sh runs a script that must succeed, and returns what it printed.
func sh(t testing.TB, d *Disk, script string) string {
	t.Helper()
	out, err := shell(t.Context(), d, script).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
	return strings.TrimSpace(string(out))
}

// refused runs a script that must fail with errno.
func refused(t *testing.T, d *Disk, errno syscall.Errno, script string) {
	t.Helper()
	out, err := shell(t.Context(), d, script).CombinedOutput()
	if err == nil || !strings.Contains(strings.ToLower(string(out)), errno.Error()) {
		t.Errorf("%s: %v: %q, want %q", script, err, out, errno)
	}
}

// begin starts cmd, and returns a channel for its result.
func begin(t *testing.T, cmd *exec.Cmd) <-chan error {
	t.Helper()
	must(t, cmd.Start())
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	return ended
}

func await(t *testing.T, ended <-chan error) error {
	t.Helper()
	select {
	case err := <-ended:
		return err
	case <-time.After(timeout):
		t.Fatal("the process has not ended")
		return nil
	}
}

var eventually = poll.Every(2 * time.Millisecond).For(timeout).Until
