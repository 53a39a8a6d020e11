package network

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
)

// This file has the faults of a node's own kernel. Unlike a fault of a link, they make the call
// that sends a datagram fail. They act on what a node sends to other nodes, so clients still get
// their answers. A node can have one of each kind at a time.

// firewallTable is the table of nftables that DropLocally makes in a node's namespace.
const firewallTable = "ip drops"

// LacksFirewall says why DropLocally cannot work on this machine, in words for the user. It is
// empty if it can.
func LacksFirewall() string {
	if _, err := exec.LookPath("nft"); err != nil {
		return "the program nft is not in PATH; install the package nftables"
	}
	return ""
}

// DropLocally makes the node's firewall drop the first of every oneIn packets, so that sendmsg
// fails with EPERM. A batch of datagrams counts as one packet. heal ends the fault, and returns how
// many were dropped.
func (n *Node) DropLocally(oneIn int) (heal func() (dropped int, err error), err error) {
	if n.namespace == nil {
		return nil, ErrNoFaults
	}
	if oneIn < 1 {
		return nil, fmt.Errorf("drop one packet in %d: the number must be positive", oneIn)
	}

	_, err = n.nft(
		"create table "+firewallTable,
		"add counter "+firewallTable+" dropped",
		"add chain "+firewallTable+" out { type filter hook output priority 0; }",
		fmt.Sprintf("add rule %s out oifname eth0 ip daddr %s numgen inc mod %d == 0 counter name dropped drop",
			firewallTable, nodeRange, oneIn),
	)
	if err != nil {
		return nil, err
	}
	return func() (int, error) {
		dropped, countErr := n.countDropped()
		_, err := n.nft("delete table " + firewallTable)
		return dropped, errors.Join(countErr, err)
	}, nil
}

func (n *Node) countDropped() (packets int, err error) {
	out, err := n.nft("list counter " + firewallTable + " dropped")
	if err != nil {
		return 0, err
	}
	var listing struct {
		Nftables []struct{ Counter struct{ Packets int } }
	}
	if err := json.Unmarshal(out, &listing); err != nil {
		return 0, fmt.Errorf("read the firewall's counter: %w", err)
	}
	for _, object := range listing.Nftables {
		packets += object.Counter.Packets
	}
	return packets, nil
}

// nft runs commands of nft(8) as one transaction in the node's namespace, and returns their output
// as JSON.
func (n *Node) nft(commands ...string) (out []byte, err error) {
	var complaint strings.Builder
	cmd := exec.Command("nft", "--json", strings.Join(commands, "; "))
	cmd.Stderr = &complaint
	err = n.Do(func() (err error) {
		out, err = cmd.Output()
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("nft %q: %w: %s", commands, err, strings.TrimSpace(complaint.String()))
	}
	return out, nil
}

// RemoveRoute leaves the node without a route to other nodes, so that sendmsg fails with
// ENETUNREACH. heal ends the fault, and returns how often the kernel has found no route.
func (n *Node) RemoveRoute() (heal func() (refused int, err error), err error) {
	if n.namespace == nil {
		return nil, ErrNoFaults
	}
	before, err := n.countNoRoutes()
	if err != nil {
		return nil, err
	}

	// A rule hides the route. Deleting it would lose what SetCongestionControl has set.
	const rule = "priority 100 to " + nodeRange + " unreachable"
	if err := n.Do(func() error { return ip("rule add " + rule) }); err != nil {
		return nil, err
	}
	return func() (int, error) {
		err := n.Do(func() error { return ip("rule delete " + rule) })
		after, countErr := n.countNoRoutes()
		return after - before, errors.Join(err, countErr)
	}, nil
}

// countNoRoutes returns how often the node's kernel has had no route for a packet to send.
func (n *Node) countNoRoutes() (int, error) {
	var text []byte
	err := n.Do(func() (err error) {
		text, err = os.ReadFile("/proc/thread-self/net/snmp")
		return err
	})
	if err != nil {
		return 0, err
	}

	// The first line names the counters of IP, and the second has their values.
	first, rest, _ := strings.Cut(string(text), "\n")
	names, values := strings.Fields(first), strings.Fields(rest)
	i := slices.Index(names, "OutNoRoutes")
	if i < 0 || i >= len(values) {
		return 0, errors.New("the kernel does not count OutNoRoutes")
	}
	return strconv.Atoi(values[i])
}
