package testbed

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
)

// Origin says how a node of flotilla with an empty data directory finds its cluster.
//
// Together with the node's addresses, it decides the command line that this file builds. A node has
// three addresses: Peer for other nodes and flotilla's own client, Addr for etcd's API, and HTTP
// for health checks and metrics. Its Place is the network in which it runs, such as a namespace.
// The nodes of a test cluster may also be real etcd servers.
type Origin int

// The origins, with the flag that each adds. Found is the verb: the node founds the cluster.
const (
	Found     Origin = iota // --initial-cluster, with all nodes that were added with this origin
	Bootstrap               // --bootstrap
	Join                    // --join, with all other members
	Restored                // no flag, because the directory exists
)

// reserveAddresses chooses the node's three addresses. It reserves the ports on this process's
// loopback, and combines them with the IP address of the node's Place. Peers talk UDP in flotilla,
// and TCP in etcd.
func (n *Node) reserveAddresses() error {
	c, peerNetwork := n.cluster, "udp"
	if c.IsEtcd() {
		peerNetwork = "tcp"
	}

	var errs [3]error
	n.Peer, errs[0] = c.ReservePort(peerNetwork)
	n.Addr, errs[1] = c.ReservePort("tcp")
	n.HTTP, errs[2] = c.ReservePort("tcp")
	host := n.config.Place.Addr().String()
	n.Peer, n.Addr = withHost(n.Peer, host), withHost(n.Addr, host)
	switch {
	case c.IsEtcd() && !c.EtcdPeerTLS:
		// etcd serves HTTP at its client port.
		n.HTTP = n.Addr
	case c.PublicHTTP:
		// Without PublicHTTP, the HTTP address stays on loopback.
		n.HTTP = withHost(n.HTTP, host)
	}
	return errors.Join(errs[:]...)
}

func withHost(addr, host string) string {
	_, port, _ := net.SplitHostPort(addr)
	return net.JoinHostPort(host, port)
}

// advertised returns the address that the other nodes dial.
func (n *Node) advertised() string {
	if n.config.HostName == "" {
		return n.Peer
	}
	return withHost(n.Peer, n.config.HostName)
}

// founders returns the nodes that were added with the origin Found.
func (c *Cluster) founders() []*Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.mu.founders)
}

// initialCluster returns the value of --initial-cluster. scheme precedes each address, and is empty
// for flotilla.
func (c *Cluster) initialCluster(scheme string) string {
	entries := Map(c.founders(), func(n *Node) string {
		return fmt.Sprintf("%d=%s%s", n.ID, scheme, n.advertised())
	})
	return strings.Join(entries, ",")
}

func (n *Node) identityArgs() []string {
	return []string{"--node-id", strconv.Itoa(n.ID), "--data", n.Data, "--tls-dir", n.TLSDir}
}

// flotillaArgs returns the command line of a flotilla node. The caller holds n.mu. The result lacks
// --etcd-listen, because not every test wants that flag. A test that needs it adds it.
func (n *Node) flotillaArgs() []string {
	c := n.cluster
	args := append([]string{"serve", "--listen", n.Peer, "--http", n.HTTP}, n.identityArgs()...)
	if c.PublicHTTP {
		args = append(args, "--http-token-file", c.Path("token"))
	}

	switch n.mu.origin {
	case Found:
		args = append(args, "--initial-cluster", c.initialCluster(""))
	case Bootstrap:
		args = append(args, "--bootstrap")
	case Join:
		others := slices.DeleteFunc(c.Members(), func(m *Node) bool { return m == n })
		args = append(args, "--join", strings.Join(Map(others, (*Node).advertised), ","))
		if n.config.HostName != "" {
			args = append(args, "--advertise", n.advertised())
		}
	}
	return args
}

func (n *Node) etcdArgs() []string {
	client := urlScheme(n.cluster.EtcdClientTLS) + n.Addr
	peerScheme := urlScheme(n.cluster.EtcdPeerTLS)
	return []string{
		"--name", strconv.Itoa(n.ID),
		"--data-dir", n.Data,
		"--enable-pprof",
		"--listen-client-urls", client,
		"--advertise-client-urls", client,
		"--listen-peer-urls", peerScheme + n.Peer,
		"--initial-advertise-peer-urls", peerScheme + n.Peer,
		"--initial-cluster", n.cluster.initialCluster(peerScheme),
	}
}

func urlScheme(tls bool) string {
	if tls {
		return "https://"
	}
	return "http://"
}
