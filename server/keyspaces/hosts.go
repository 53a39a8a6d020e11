package keyspaces

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"

	"flotilla"
	"flotilla/quictransport/peerrpc"
)

// A host name selects the keyspace that its first label names. So a new keyspace must not be named
// after a host by which clients reach the cluster. This file collects those hosts from all nodes,
// since each has its own certificates and clients.

// clusterHosts holds the source of this node's hosts, and caches those of the other nodes.
type clusterHosts struct {
	own     atomic.Pointer[func() []string] // nil if the node has no etcd port
	ofPeers peerAnswer[[]string]
}

// SetHosts registers the function that lists the hosts of this node's etcd port. Package
// server/etcd calls it.
func (n *Node) SetHosts(list func() []string) { n.hosts.own.Store(&list) }

func (n *Node) ownHosts() []string {
	if list := n.hosts.own.Load(); list != nil {
		return (*list)()
	}
	return nil
}

func (n *Node) serveHosts(context.Context, flotilla.NodeID, peerrpc.None) (hostsReply, error) {
	return hostsReply{n.ownHosts()}, nil
}

type hostsReply struct{ Hosts []string }

// Hosts implements hooks.Keyspaces. It leaves out the nodes that are down, and those before
// version 0.10.
func (n *Node) Hosts() []string {
	// The only error is that the node has stopped, and then it creates no keyspace.
	ofPeers, _ := n.hosts.ofPeers.get(n.ctx, n, func(ctx context.Context) []string {
		peers := slices.DeleteFunc(slices.Clone(n.host.Reached()), func(id flotilla.NodeID) bool { return id == n.host.NodeID() })
		all := map[string]bool{}
		for _, reply := range hostsService.Gather(ctx, n.host, peers, peerrpc.None{}) {
			for _, host := range reply.Hosts {
				all[host] = true
			}
		}
		return slices.Sorted(maps.Keys(all))
	})
	return slices.Concat(n.ownHosts(), ofPeers)
}
