package testbed

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"

	"flotilla/internal/sys/crashpoint"
)

// NodeConfig describes a node of a test cluster. Origin says how it finds its cluster, Place in
// which network it runs, and Disk on which file system it keeps its data. The zero value is one of
// the cluster's founders, which runs on loopback and has its data in the cluster's directory.
type NodeConfig struct {
	Origin Origin
	Place  Place
	Disk   Disk
	// HostName, if set, is the name by which the other nodes dial this one.
	HostName string
	// Bin, if set, is run instead of the cluster's program.
	Bin string
	// Crashpoints must be set for Node.CrashAt to work. It tells the node's processes which file
	// names the point to crash at.
	Crashpoints bool
	// Exited, if set, is called when a process ends without Kill or Stop. Node.Running reports
	// false only after that call.
	Exited func(Exit)
}

// Launch holds the program, flags and environment variables that apply to only one start of a node.
type Launch struct {
	// Bin, if set, is run instead of the node's program.
	Bin        string
	Flags, Env []string
}

// Node is a member of a test cluster, which runs flotilla or etcd as a child process. The Node
// stays the same across restarts, and each start makes a new Process. Its methods are safe for
// concurrent use.
//
// Running says whether the process is alive. Started says whether the test expects it to be: a node
// that has crashed unnoticed is Started, but not Running. Pid, WaitReady, Wait and Stop must not be
// called before the first start.
type Node struct {
	ID   int
	Peer string // the address for other nodes and for flotilla's own client
	Addr string // the address of etcd's API
	HTTP string // the address for health checks, metrics and profiles
	// Data and TLSDir are the directories of its data and its certificate.
	Data, TLSDir string

	cluster *Cluster
	config  NodeConfig

	mu struct {
		sync.Mutex
		origin  Origin
		flags   []string
		process *Process // the latest, or nil before the first start
		started bool     // see Started
	}
}

// Log returns the path of the file with the output of all the node's processes.
func (n *Node) Log() string {
	return filepath.Join(n.cluster.LogDir, fmt.Sprintf("node-%d.log", n.ID))
}

// AddFlags appends flags to the command line of all later starts of the node.
func (n *Node) AddFlags(flags ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.flags = append(n.mu.flags, flags...)
}

// Origin returns the origin of the node's next start.
func (n *Node) Origin() Origin {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.origin
}

// SetOrigin changes the origin for the node's later starts.
func (n *Node) SetOrigin(origin Origin) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.origin = origin
}

// Start starts the node unless it is running, and returns immediately.
func (n *Node) Start() error { return n.StartWith(Launch{}) }

// StartWith is like Start, but with the program, flags and environment variables in l.
func (n *Node) StartWith(l Launch) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.mu.process != nil && n.mu.process.running() {
		return nil
	}

	c, args := n.cluster, n.flotillaArgs
	if c.IsEtcd() {
		args = n.etcdArgs
	}

	cmd := Command(
		context.Background(),
		cmp.Or(l.Bin, n.config.Bin, c.EtcdBin, c.Bin),
		slices.Concat(args(), l.Flags, n.mu.flags)...,
	)
	// Tests use a node's loopback ports without a credential. Older releases would refuse the flag
	// for that, but only warn of its variable.
	cmd.Env = append(cmd.Env, "FLOTILLA_UNSAFE_TRUST_LOCAL=true")
	cmd.Env = append(cmd.Env, l.Env...)
	if n.config.Crashpoints {
		cmd.Env = append(cmd.Env, crashpoint.FileVariable+"="+n.crashFile())
	}

	// Start the process from inside the node's network.
	return n.config.Place.Do(func() error {
		process, err := start(cmd, n.Log(), n.config.Exited)
		if err == nil {
			n.mu.process, n.mu.started = process, true
		}
		return err
	})
}

func (n *Node) current() *Process {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.process
}

// noteEnded notes that a caller has seen the process p end. If p is the latest process, Started
// then reports false.
func (n *Node) noteEnded(p *Process) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.started = n.mu.started && n.mu.process != p
}

// Started reports whether the node was started, and no Kill, Stop or Wait has returned since. It
// may have crashed meanwhile.
func (n *Node) Started() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.started
}

// Running reports whether the node has a process, even a paused one.
func (n *Node) Running() bool {
	p := n.current()
	return p != nil && p.running()
}

// Pid returns the id of the node's latest process.
func (n *Node) Pid() int { return n.current().Pid() }

// Signal sends sig to the node's process, if it has one. SIGSTOP pauses the node, and SIGCONT
// resumes it.
func (n *Node) Signal(sig syscall.Signal) error {
	if p := n.current(); p != nil {
		return p.Signal(sig)
	}
	return nil
}

// WaitReady blocks until the node has printed that it is ready. It works only for flotilla, not
// for etcd.
func (n *Node) WaitReady(ctx context.Context) error { return n.current().WaitReady(ctx) }

// Wait blocks until the node's latest process has ended.
func (n *Node) Wait(ctx context.Context) (Exit, error) {
	p := n.current()
	exit, err := p.Wait(ctx)
	if err == nil {
		n.noteEnded(p)
	}
	return exit, err
}

// Stop sends SIGTERM to the node, and waits for it to exit. It returns an error unless the exit
// is clean.
func (n *Node) Stop(ctx context.Context) error {
	p := n.current()
	exit, err := p.Stop(ctx)
	if err != nil {
		return fmt.Errorf("node %d after SIGTERM: %w", n.ID, err)
	}
	n.noteEnded(p)
	// After SIGTERM, etcd cleans up and then raises the signal again, so that is a clean exit too.
	isClean := exit.Code == 0 || (n.cluster.IsEtcd() && exit.Code == terminated)
	if !isClean {
		return fmt.Errorf("node %d ended with code %d after SIGTERM: %s", n.ID, exit.Code, exit.LastLines)
	}
	return nil
}

// Kill ends the node with SIGKILL. It returns an error if the node had already exited, and neither
// Wait nor NodeConfig.Exited has reported that.
func (n *Node) Kill() error {
	p, started := n.current(), n.Started()
	Kill(n)
	// The exit code of a process that a signal has ended is 128 (signaled) plus the signal's
	// number. A lower code means that the process had exited before the signal came.
	if started && n.config.Exited == nil && p.exit.Code < signaled {
		return fmt.Errorf("node %d had ended with code %d: see %s", n.ID, p.exit.Code, n.Log())
	}
	return nil
}

// Kill ends those of the nodes that run with SIGKILL. All get the signal before any is waited for.
func Kill(nodes ...*Node) {
	processes := Map(nodes, (*Node).current)
	for _, p := range processes {
		if p != nil {
			_ = p.end(syscall.SIGKILL) // a parent may always signal its child
		}
	}
	for i, p := range processes {
		if p != nil {
			<-p.done
			nodes[i].noteEnded(p)
		}
	}
}

// CrashAt makes the running process kill itself when it next passes point, a marked place in the
// product's code. It writes the point to a file, and sends SIGUSR1 to make the process read it. An
// empty point or a restart cancels the crash.
func (n *Node) CrashAt(point crashpoint.Point) error {
	if err := os.WriteFile(n.crashFile(), []byte(point), 0o600); err != nil {
		return err
	}
	return n.Signal(syscall.SIGUSR1)
}

func (n *Node) crashFile() string { return n.cluster.Path(fmt.Sprint("crash-", n.ID)) }
