package cluster

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"flotilla/integration/chaos/clock"
	"flotilla/integration/chaos/disk"
	"flotilla/integration/etcd/rig/network"
	"flotilla/internal/testutil/crashpoint"
)

// Every node has an address of its own, so all use the same ports. They are not the usual ones, which a server on this machine
// may hold for all addresses when there are no namespaces.
const peerPort, httpPort, etcdPort = 17400, 17480, 12379

// Node is a member. It outlives its processes. Its methods are safe for concurrent use.
type Node struct {
	ID    int
	Zone  string // a node of a released version is not told
	Disk  *disk.Disk
	Clock *clock.Clock

	cluster *Cluster
	place   *network.Node

	mu struct {
		sync.Mutex
		program Program
		founder bool     // it still has the directory with which it founded the cluster
		process *process // the latest
	}
}

// process is one life of a node.
type process struct {
	cmd *exec.Cmd
	// signal is the last that Kill or Stop has sent.
	signal atomic.Int32
	done   chan struct{}
	exit   Exit // valid after done
}

// Exit says how a process ended.
type Exit struct {
	// Code is the exit code, or 128 plus the number of the signal, as in a shell.
	Code      int
	LastWords string
}

// Killed is the Code of a process that got SIGKILL.
const Killed = 128 + int(syscall.SIGKILL)

// Peer returns the address for peers and native clients.
func (n *Node) Peer() string { return n.at(peerPort) }

// advertised returns the address that the other nodes dial.
func (n *Node) advertised() string {
	if n.cluster.HostName == nil {
		return n.Peer()
	}
	return fmt.Sprintf("%s:%d", n.cluster.HostName(n.place.Addr()), peerPort)
}

// Etcd returns the address of etcd's API.
func (n *Node) Etcd() string { return n.at(etcdPort) }

// URL returns where the node answers health checks, without a path.
func (n *Node) URL() string {
	if n.cluster.IsEtcd() {
		return "http://" + n.Etcd()
	}
	return "http://" + n.at(httpPort)
}

func (n *Node) at(port uint16) string { return netip.AddrPortFrom(n.place.Addr(), port).String() }

func (n *Node) path(what string) string { return n.cluster.path(fmt.Sprintf("%s-%d", what, n.ID)) }

// DataDir returns the data directory. Only other processes may open it; see package disk.
func (n *Node) DataDir() string { return filepath.Join(n.Disk.Dir(), "data") }

// LogPath returns the file with the output of all the node's processes.
func (n *Node) LogPath() string {
	return filepath.Join(n.cluster.LogDir, fmt.Sprintf("node-%d.log", n.ID))
}

// Version returns that of the node's Program.
func (n *Node) Version() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.program.Version
}

// Upgrade makes the next start use the program under test.
func (n *Node) Upgrade() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.program = n.cluster.Program
}

// Wipe empties the disk of a node that is down. From then on the node starts with --join, as docs/reference/recovery.md demands.
func (n *Node) Wipe() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.founder = false
	return n.Disk.Wipe()
}

// Start runs the node unless it runs, and returns at once.
func (n *Node) Start() error {
	members := n.cluster.Members()
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.mu.process.running() {
		return nil
	}
	log, err := os.OpenFile(n.LogPath(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	args := n.etcdArgs()
	if !n.cluster.IsEtcd() {
		args = n.flotillaArgs(members)
	}
	cmd := exec.Command(n.mu.program.Path, args...)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.Env = append(environment(), n.Clock.Env(), crashpoint.FileVariable+"="+n.path("crash"))
	if !n.cluster.Defaults { // the released versions know no flag for the interval of checks, and pass over the variable
		cmd.Env = append(cmd.Env, "FLOTILLA_CHECK_INTERVAL=5s")
	}
	cmd.Env = append(cmd.Env, n.cluster.Env(n.ID)...)
	// In a process group of its own, the node does not get the terminal's Ctrl-C.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if err := n.place.Start(cmd); err != nil {
		return fmt.Errorf("start node %d: %w", n.ID, err)
	}
	n.mu.process = &process{cmd: cmd, done: make(chan struct{})}
	go n.await(n.mu.process)
	return nil
}

// flotillaArgs needs n.mu. Thresholds and intervals are small, so that snapshots, new log files and scrubs come within seconds.
func (n *Node) flotillaArgs(members []*Node) []string {
	c := n.cluster
	args := []string{
		"serve", "--node-id", strconv.Itoa(n.ID), "--data", n.DataDir(), "--tls-dir", n.path("tls"), "--listen", n.Peer(),
		"--http", n.at(httpPort), "--http-token-file", c.path("token"), "--debug",
	}
	if !c.Defaults {
		args = append(args, "--snapshot-threshold", "128KiB", "--snapshot-chunk", "16KiB", "--scrub-interval", "2s")
	}
	if n.mu.program.Version != "0.1" {
		args = append(args, "--etcd-listen", n.Etcd(), "--etcd-tls")
	}
	if n.mu.program.Version == "" && !c.Defaults {
		args = append(args, "--memory", fmt.Sprint(MemoryMiB, "MiB"))
	}
	if n.Zone != "" && n.mu.program.Version == "" {
		args = append(args, "--zone", n.Zone)
	}
	if !n.mu.founder {
		others := slices.DeleteFunc(members, func(m *Node) bool { return m == n })
		return append(args, "--advertise", n.advertised(), "--join", list(others, (*Node).advertised))
	}
	founders := list(c.founders, func(m *Node) string { return fmt.Sprintf("%d=%s", m.ID, m.advertised()) })
	return append(args, "--initial-cluster", founders, "--groups", strconv.Itoa(Groups), "--replication", strconv.Itoa(c.Replication))
}

// etcdArgs leave etcd its default timers, which are flotilla's too.
func (n *Node) etcdArgs() []string {
	return []string{
		"--name", strconv.Itoa(n.ID), "--data-dir", n.DataDir(), "--log-level", "warn", "--enable-pprof",
		"--listen-client-urls", "http://" + n.Etcd(), "--advertise-client-urls", "http://" + n.Etcd(),
		"--listen-peer-urls", "http://" + n.Peer(), "--initial-advertise-peer-urls", "http://" + n.Peer(),
		"--initial-cluster", list(n.cluster.founders, func(m *Node) string { return fmt.Sprintf("%d=http://%s", m.ID, m.Peer()) }),
	}
}

func list(nodes []*Node, item func(*Node) string) string {
	var items []string
	for _, n := range nodes {
		items = append(items, item(n))
	}
	return strings.Join(items, ",")
}

// environment leaves out the user's settings for flotilla and etcd, which could point a node or a command at a real cluster.
func environment() []string {
	return slices.DeleteFunc(os.Environ(), func(v string) bool {
		return strings.HasPrefix(v, "FLOTILLA_") || strings.HasPrefix(v, "ETCD_") || strings.HasPrefix(v, "NOTIFY_SOCKET=")
	})
}

// await reaps p. A process that fails just before Kill reaches it has still ended by itself.
func (n *Node) await(p *process) {
	defer close(p.done)
	_ = p.cmd.Wait() // the state has the result
	p.exit = Exit{Code: p.cmd.ProcessState.ExitCode(), LastWords: n.lastWords()}
	if status := p.cmd.ProcessState.Sys().(syscall.WaitStatus); status.Signaled() {
		p.exit.Code = 128 + int(status.Signal())
	}
	if sent := syscall.Signal(p.signal.Load()); sent != syscall.SIGTERM && (sent != syscall.SIGKILL || p.exit.Code != Killed) {
		n.cluster.Exited(n, p.exit)
	}
}

// lastWords returns the last two lines of the log: the program's error, and its next step.
func (n *Node) lastWords() string {
	log, err := os.Open(n.LogPath())
	if err != nil {
		return err.Error()
	}
	defer log.Close()
	tail := make([]byte, 1000)
	info, err := log.Stat()
	if err != nil {
		return err.Error()
	}
	size, _ := log.ReadAt(tail, max(0, info.Size()-int64(len(tail))))
	lines := strings.Split(strings.TrimSpace(string(tail[:size])), "\n")
	return strings.Join(lines[max(0, len(lines)-2):], " ")
}

func (p *process) running() bool {
	if p == nil {
		return false
	}
	select {
	case <-p.done:
		return false
	default:
		return true
	}
}

func (n *Node) current() *process {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.process
}

// Running reports whether the node has a process, be it paused.
func (n *Node) Running() bool { return n.current().running() }

// Signal sends sig to the node's process, if it has one.
func (n *Node) Signal(sig syscall.Signal) {
	if p := n.current(); p != nil {
		_ = p.cmd.Process.Signal(sig) // fails only if the process has ended
	}
}

// Start starts those of the nodes that do not run.
func Start(nodes ...*Node) error {
	for _, n := range nodes {
		if err := n.Start(); err != nil {
			return err
		}
	}
	return nil
}

// Kill is kill -9. All nodes get the signal before any is waited for.
func Kill(nodes ...*Node) {
	var dying []*process
	for _, n := range nodes {
		if p := n.current(); p != nil {
			p.end(syscall.SIGKILL)
			dying = append(dying, p)
		}
	}
	for _, p := range dying {
		<-p.done
	}
}

func (p *process) end(sig syscall.Signal) {
	p.signal.Store(int32(sig))
	_ = p.cmd.Process.Signal(sig) // fails only if the process has ended
}

// Stop sends SIGTERM to a node that has been started, and waits for it. Any end but a clean one is an error.
func (n *Node) Stop(ctx context.Context) error {
	p := n.current()
	p.end(syscall.SIGTERM)
	select {
	case <-p.done:
	case <-ctx.Done():
		return fmt.Errorf("node %d still runs after SIGTERM: %w", n.ID, ctx.Err())
	}
	if p.exit.Code != 0 {
		return fmt.Errorf("node %d ended with code %d after SIGTERM: %s", n.ID, p.exit.Code, p.exit.LastWords)
	}
	return nil
}

// CrashAt makes the running process kill itself when it next passes the point. The empty point takes that back.
func (n *Node) CrashAt(point crashpoint.Point) error {
	if err := os.WriteFile(n.path("crash"), []byte(point), 0o600); err != nil {
		return err
	}
	n.Signal(syscall.SIGUSR1)
	return nil
}
