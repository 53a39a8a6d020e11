//go:build programs && linux

package programs

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
)

var (
	subject = flag.String("subject", "flotilla", "the server that the programs use: flotilla or etcd")
	long    = flag.Bool("long", false, "also run Patroni with its default timings, beside etcd")
	timing  = flag.Bool("timing", false, "enforce the bounds of time for HAProxy, which need an idle machine")
	spoil   = flag.Bool("spoil", false, "give TestYear faults that its judges must find")
)

// Inside a sandbox, its files and the unpacked packages have these fixed paths, which every user
// can reach.
const (
	home     = "/run/world"
	packages = "/run/programs"
)

// homeVariable is set in the process that is inside a sandbox, and names its directory as seen from
// outside.
const homeVariable = "FLOTILLA_PROGRAMS_WORLD"

// A sandbox is the network, mount and process namespaces of one test. It has no route to the
// outside, so no default of a program reaches anything but the test's own servers, and every
// process in it ends with the test. The test itself is a host on the sandbox's bridge, at ownIP.
type sandbox struct {
	*testing.T
	began time.Time
}

const ownIP = "192.0.2.100"

func inside() bool { return os.Getenv(homeVariable) != "" }

// isolated runs body in a new sandbox.
func isolated(t *testing.T, body func(*sandbox)) {
	measured(t, func(w *sandbox) time.Duration {
		body(w)
		return 0
	})
}

// measured runs body in a new sandbox and returns its result. It does so by running this test again
// in a process inside the sandbox.
func measured(t *testing.T, body func(*sandbox) time.Duration) (result time.Duration) {
	if inside() {
		w := enter(t)
		result = body(w)
		w.write("result", result)
		return result
	}

	dir, err := os.MkdirTemp("", "flotilla-programs-")
	if err != nil {
		t.Fatal(err)
	}

	pattern := "^" + strings.ReplaceAll(regexp.QuoteMeta(t.Name()), "/", "$/^") + "$"
	// The shell is the sandbox's first process. It collects the orphans, among them PostgreSQL's
	// postmaster.
	cmd := exec.Command(
		"nice",
		"-n-10",
		"unshare",
		"--net",
		"--ipc",
		"--pid",
		"--mount-proc",
		"--kill-child",
		"bash",
		"-c",
		`"$@"; exit $?`,
		"world",
		os.Args[0],
		"-test.run",
		pattern,
		"-test.short="+strconv.FormatBool(testing.Short()),
		"-subject",
		*subject,
		"-long="+strconv.FormatBool(*long),
		"-timing="+strconv.FormatBool(*timing),
		"-spoil="+strconv.FormatBool(*spoil),
	)
	// Patroni and HAProxy must keep their deadlines beside a build. Linux shares the processors by
	// session, or in a container by niceness.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	cmd.Env = append(os.Environ(), homeVariable+"="+dir, "FLOTILLA_BIN="+path(t, rig.Flotilla))
	if *long || *subject == "etcd" {
		cmd.Env = append(cmd.Env, "ETCD_BIN="+path(t, rig.Etcd))
	}

	output := t.Output()
	cmd.Stdout, cmd.Stderr = output, output
	if err := cmd.Run(); err != nil {
		t.Fatalf("%v; data and logs are in %s", err, dir)
	}
	raw, err := os.ReadFile(filepath.Join(dir, "result"))
	if err == nil {
		err = json.Unmarshal(raw, &result)
	}
	if err != nil {
		t.Fatalf("the test did not run to its end in %s: %v", dir, err)
	}
	testenv.NoError(t, os.RemoveAll(dir))
	return result
}

func path(t *testing.T, p *rig.Program) string {
	path, err := p.Path()
	if err != nil {
		t.Fatal(err)
	}
	return path
}

// enter sets up the namespaces that this process was started in.
func enter(t *testing.T) *sandbox {
	w := &sandbox{T: t, began: time.Now()}
	unpacked := os.Getenv("FLOTILLA_PROGRAMS")
	if unpacked == "" {
		t.Fatal("run these tests with scripts/programs.sh")
	}

	w.must(syscall.Mount("tmpfs", "/run", "tmpfs", 0, "mode=755"))
	for at, from := range map[string]string{home: os.Getenv(homeVariable), packages: filepath.Join(unpacked, "root")} {
		w.must(os.Mkdir(at, 0o755))
		w.must(syscall.Mount(from, at, "", syscall.MS_BIND, ""))
	}

	w.must(os.Chmod(home, 0o755))
	syscall.Umask(0o022)
	search := ""
	for _, dir := range []string{"/usr/sbin", "/usr/bin", "/sbin", "/bin"} {
		search += dir + ":" + packages + dir + ":"
	}

	w.must(os.Setenv("PATH", strings.TrimSuffix(search, ":")))
	w.ip("link set lo up", "link add name bridge0 type bridge",
		"address add "+ownIP+"/24 dev bridge0", "link set bridge0 up")
	return w
}

func (w *sandbox) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

// logf logs a step with its time, which shows if the test fails.
func (w *sandbox) logf(format string, args ...any) {
	w.Helper()
	w.Logf(
		"%s (%.1fs) %s",
		time.Now().Format(time.TimeOnly),
		time.Since(w.began).Seconds(),
		fmt.Sprintf(format, args...),
	)
}

// write saves text as it is, and anything else as JSON, which is also YAML. It returns the path.
func (w *sandbox) write(name string, content any) string {
	raw, err := json.Marshal(content)
	w.must(err)
	if text, ok := content.(string); ok {
		raw = []byte(text)
	}
	path := filepath.Join(home, name)
	w.must(os.WriteFile(path, raw, 0o644))
	return path
}

// command prepares a program with an environment that has no proxy and no setting of this
// machine's user.
func (w *sandbox) command(ctx context.Context, args ...string) *exec.Cmd {
	libraries, _ := filepath.Glob(packages + "/usr/lib/*-linux-*")
	older, _ := filepath.Glob(packages + "/lib/*-linux-*")
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Env = []string{
		"PATH=" + os.Getenv("PATH"), "HOME=" + home, "LC_ALL=C.UTF-8",
		"LD_LIBRARY_PATH=" + strings.Join(append(libraries, older...), ":"),
		"PYTHONPATH=" + packages + "/usr/lib/python3/dist-packages",
	}
	cmd.Dir = home
	return cmd
}

// try runs a program to its end and returns its standard output.
func (w *sandbox) try(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(w.Context(), rig.Timeout)
	defer cancel()
	return testbed.Output(w.command(ctx, args...))
}

func (w *sandbox) run(args ...string) string {
	w.Helper()
	out, err := w.try(args...)
	if err != nil {
		w.Fatalf("%v\n%s", err, out)
	}
	return out
}

// start leaves a program running. What it prints goes to NAME.log.
func (w *sandbox) start(name string, args ...string) *os.Process {
	log, err := os.OpenFile(filepath.Join(home, name+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	w.must(err)
	defer log.Close()
	cmd := w.command(context.Background(), args...)
	cmd.Stdout, cmd.Stderr = log, log
	w.must(cmd.Start())
	go func() { _ = cmd.Wait() }()
	return cmd.Process
}

func (w *sandbox) log(name string) string {
	raw, err := os.ReadFile(filepath.Join(home, name+".log"))
	w.must(err)
	return string(raw)
}

// until waits for check to pass, and fails the test with its last error after rig.Timeout.
func (w *sandbox) until(what string, check func() error) {
	w.Helper()
	poll.Every(300*time.Millisecond).For(rig.Timeout).Must(w, func() error {
		if err := check(); err != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
		return nil
	})
	w.logf("%s", what)
}

// ip runs commands of ip(8) in the test's own network namespace.
func (w *sandbox) ip(commands ...string) {
	w.Helper()
	w.run("ip", "-batch", w.write("ip.batch", strings.Join(commands, "\n")+"\n"))
}

// A host is a network namespace on the sandbox's bridge.
type host struct {
	w    *sandbox
	name string
	ip   string
}

func (w *sandbox) host(name string, number int) *host {
	h := &host{w: w, name: name, ip: "192.0.2." + strconv.Itoa(number)}
	w.ip(
		"netns add "+name,
		"link add name "+name+" type veth peer name eth0 netns "+name,
		"link set "+name+" master bridge0 up",
	)
	w.run("ip", "-netns", name, "-batch", w.write(
		"ip.batch", "link set lo up\naddress add "+h.ip+"/24 dev eth0\nlink set eth0 up\n",
	))
	return h
}

// on turns a command line into one that runs on the host.
func (h *host) on(args ...string) []string {
	return append([]string{"ip", "netns", "exec", h.name}, args...)
}

// filter adds a rule of nftables to the host's hook "input" or "output".
func (h *host) filter(hook, rule string) {
	h.w.run(h.on("nft", fmt.Sprintf("table ip faults { chain %s { type filter hook %[1]s priority 0; %s; }; }",
		hook, rule))...)
}

// cutFrom loses all packets between the host and others. No sender learns of it.
func (h *host) cutFrom(others ...*host) {
	for _, other := range others {
		h.filter("input", "ip saddr "+other.ip+" drop")
		other.filter("input", "ip saddr "+h.ip+" drop")
	}
}

// refuse resets the host's connections to others as soon as it sends on them.
func (h *host) refuse(others ...*host) {
	for _, other := range others {
		h.filter("output", "ip daddr "+other.ip+" meta l4proto tcp reject with tcp reset")
	}
}

// unplug loses all packets to and from the host.
func (h *host) unplug() {
	h.filter("input", "drop")
	h.filter("output", "drop")
}

// heal removes the host's rules.
func (h *host) heal() { h.w.run(h.on("nft", "flush ruleset")...) }

// signal sends sig to every process of the host, as a power cut or a paused virtual machine would
// hit them.
func (h *host) signal(sig syscall.Signal) {
	pids := strings.Fields(h.w.run("ip", "netns", "pids", h.name))
	if len(pids) == 0 {
		h.w.Fatalf("nothing runs on %s", h.name)
	}
	for _, field := range pids {
		pid, err := strconv.Atoi(field)
		h.w.must(err)
		if err := syscall.Kill(pid, sig); err != syscall.ESRCH {
			h.w.must(err)
		}
	}
}

// stop sends SIGTERM to every process of the host, and waits until they have ended.
func (h *host) stop() {
	h.signal(syscall.SIGTERM)
	h.w.until(h.name+" has stopped", func() error {
		if pids := h.w.run("ip", "netns", "pids", h.name); pids != "" {
			return errors.New("it still runs " + pids)
		}
		return nil
	})
}
