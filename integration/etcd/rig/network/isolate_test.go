package network

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"flotilla/internal/testutil/testenv"
)

// If guestVariable is set, the test binary is the program that is isolated, and mounts on the
// directory that it names.
const guestVariable = "FLOTILLA_CHAOS_GUEST"

// All tests run inside namespaces, if they can.
var isolation Isolation

func TestMain(m *testing.M) {
	isolation = Isolate()
	if dir := os.Getenv(guestVariable); dir != "" {
		guest(dir)
	}
	os.Exit(m.Run())
}

// guest leaves behind what it can: a mount, and a process in a session of its own that shares its
// standard output.
func guest(dir string) {
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGUSR1)
	if isolation.Err() != nil {
		n, _ := New(isolation, 1)
		fmt.Println(n.LeftOut())
		os.Exit(0)
	}

	n, err := New(isolation, 1)
	check(err)
	node, err := n.Add(1)
	check(err)
	check(syscall.Mount("tmpfs", dir, "tmpfs", 0, ""))
	check(os.WriteFile(filepath.Join(dir, "inside"), nil, 0o644))
	child := exec.Command("sleep", "60")
	child.Stdout, child.SysProcAttr = os.Stdout, &syscall.SysProcAttr{Setsid: true}
	check(node.Start(child))
	name, err := os.ReadFile(fmt.Sprintf("/proc/%d/comm", child.Process.Pid))
	check(err)
	fmt.Printf("%s", name)
	if <-signals == syscall.SIGUSR1 {
		check(syscall.Kill(os.Getpid(), syscall.SIGKILL))
	}
	os.Exit(7)
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func needIsolation(t testing.TB) {
	testenv.Require(t, isolation.Err() == nil, "namespaces: %v", isolation.Err())
}

func TestNothingOutlivesAnIsolatedProgram(t *testing.T) {
	must(t, needFaults(t).Close())
	// Most machines share their mounts with new namespaces. The test's own namespace, which shares
	// nothing, imitates that.
	must(t, syscall.Mount("", "/", "", syscall.MS_REC|syscall.MS_SHARED, ""))
	for sig, want := range map[syscall.Signal]int{syscall.SIGTERM: 7, syscall.SIGUSR1: 128 + 9, syscall.SIGKILL: -1} {
		t.Run(sig.String(), func(t *testing.T) {
			dir := t.TempDir()
			out, in, err := os.Pipe()
			must(t, err)
			defer out.Close()

			cmd := exec.CommandContext(t.Context(), "/proc/self/exe")
			cmd.Env = append(os.Environ(), guestVariable+"="+dir)
			cmd.Stdout = in
			cmd.Stderr = os.Stderr
			must(t, cmd.Start())
			must(t, in.Close())
			must(t, out.SetReadDeadline(time.Now().Add(timeout)))

			if name, err := bufio.NewReader(out).ReadString('\n'); err != nil || name != "sleep\n" {
				t.Fatalf("/proc calls the guest's child %q (%v), want sleep", name, err)
			}
			if seen, _ := os.ReadDir(dir); len(seen) > 0 {
				t.Error("the guest's mount is seen outside")
			}
			if _, err := net.InterfaceByName(wire(1)); err == nil {
				t.Error("the guest's device is seen outside")
			}

			must(t, cmd.Process.Signal(sig))
			if _, err := io.Copy(io.Discard, out); err != nil {
				t.Fatalf("a process inside still holds the pipe: %v", err)
			}

			_ = cmd.Wait()
			if cmd.ProcessState.ExitCode() != want {
				t.Errorf("ended with %v, want the code %d", cmd.ProcessState, want)
			}
		})
	}
}

func TestWithoutRootTheProgramGoesOnAndSaysWhy(t *testing.T) {
	cmd := exec.Command("/proc/self/exe")
	cmd.Env, cmd.Dir = []string{guestVariable + "=unused"}, "/"
	if os.Geteuid() == 0 {
		const nobody = 65534
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	}
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "network faults: namespaces need root") {
		t.Errorf("got %v: %s", err, out)
	}
}
