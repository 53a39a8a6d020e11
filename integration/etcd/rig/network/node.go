package network

import (
	"bytes"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"strings"

	"golang.org/x/sys/unix"
)

const threadNamespace = "/proc/thread-self/ns/net"

// A Node is a host in the network, with its own address. It outlives the processes that are
// started there.
type Node struct {
	id        int
	addr      netip.Addr
	namespace *os.File // nil on loopback
}

// ID returns the number by which a Link names the node.
func (n *Node) ID() int { return n.id }

// Addr returns the address at which clients and other nodes reach the node. No other node shares
// its ports.
func (n *Node) Addr() netip.Addr { return n.addr }

// Start is cmd.Start in the node's network namespace. No wrapper lies between, so cmd.Process is
// the program itself.
func (n *Node) Start(cmd *exec.Cmd) error { return n.Do(cmd.Start) }

// Do calls f in the node's network namespace. The sockets that f opens stay there. Goroutines that
// it starts are not there.
func (n *Node) Do(f func() error) error {
	if n.namespace == nil {
		return f()
	}
	return inNamespace(func() error { return unix.Setns(int(n.namespace.Fd()), unix.CLONE_NEWNET) }, f)
}

// SetCongestionControl chooses the algorithm, such as "cubic", for the node's later TCP connections
// with other nodes. Without it they use the machine's default, which differs between machines.
func (n *Node) SetCongestionControl(name string) error {
	if n.namespace == nil {
		return ErrNoFaults
	}
	return n.Do(func() error {
		return ip(fmt.Sprintf("route change %s via %s congctl %s", nodeRange, routerAddr, name))
	})
}

// newNamespace makes a network namespace, which lasts while the file is open or a process is in it.
func newNamespace() (namespace *os.File, err error) {
	err = inNamespace(func() error { return unix.Unshare(unix.CLONE_NEWNET) }, func() (err error) {
		namespace, err = os.Open(threadNamespace)
		return err
	})
	return namespace, err
}

// inNamespace calls f on a thread that move has put into another network namespace. The thread then
// returns to its own namespace. It must live on, because a child with Pdeathsig dies with the
// thread that started it.
func inNamespace(move, f func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	home, err := os.Open(threadNamespace)
	if err != nil {
		return err
	}
	defer home.Close()
	if err := move(); err != nil {
		return fmt.Errorf("enter a node's network namespace: %w", err)
	}
	defer func() {
		if err := unix.Setns(int(home.Fd()), unix.CLONE_NEWNET); err != nil {
			panic(fmt.Errorf("return from a node's network namespace: %w", err))
		}
	}()
	return f()
}

// ip runs commands of ip(8) in the calling thread's network namespace, up to the first that fails.
func ip(commands ...string) error {
	cmd := exec.Command("ip", "-batch", "-")
	cmd.Stdin = strings.NewReader(strings.Join(commands, "\n") + "\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("ip %q: %w: %s", commands, err, bytes.TrimSpace(out))
	}
	return nil
}
