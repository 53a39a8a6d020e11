package testbed

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
)

// Place is a network in which a node runs, such as a namespace.
type Place interface {
	// Addr is where clients and other nodes reach the node.
	Addr() netip.Addr
	// Do calls f there. The processes and sockets that f makes stay there.
	Do(f func() error) error
}

// Loopback is the place of a node that was given none.
type Loopback struct{}

// Addr returns 127.0.0.1.
func (Loopback) Addr() netip.Addr { return netip.AddrFrom4([4]byte{127, 0, 0, 1}) }

// Do calls f.
func (Loopback) Do(f func() error) error { return f() }

// Disk is a file system for one node's data directory.
type Disk interface {
	// Dir is its root.
	Dir() string
	// Wipe empties it.
	Wipe() error
	// Close releases it, when the node leaves the cluster.
	Close() error
}

// Wipe deletes the data of a node that is down. From then on the node starts with --join, as
// docs/reference/recovery.md demands. It also forgets that it was a member, so that a test may give
// it the origin Found.
func (n *Node) Wipe() error {
	n.SetOrigin(Join)
	if err := os.RemoveAll(filepath.Join(n.TLSDir, fmt.Sprint("member-", n.ID))); err != nil {
		return err
	}
	if n.config.Disk != nil {
		return n.config.Disk.Wipe()
	}
	return os.RemoveAll(n.Data)
}
