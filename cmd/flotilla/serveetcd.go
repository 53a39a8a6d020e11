package main

import (
	"cmp"
	"fmt"
	"net"
	"os"
	"strconv"
	"time"

	"github.com/urfave/cli/v2"

	"flotilla"
	"flotilla/server/etcd"
)

// etcdFlags are serve's flags for etcd's API.
func etcdFlags() []cli.Flag {
	d := etcd.DefaultLimits()
	return []cli.Flag{
		text("etcd-listen", "", "TCP `HOST:PORT` that serves keyspaces over etcd's API; off loopback with TLS and client certificates"),
		toggle("etcd-tls", "use TLS and client certificates for --etcd-listen on loopback too"),
		text("etcd-advertise", "", "`HOST:PORT` that etcd clients dial (default: --etcd-listen, with the node's host for a wildcard)"),
		text("etcd-max-request-bytes", fmt.Sprintf("%dKiB", d.RequestBytes>>10), "largest `SIZE` of an etcd request"),
		text("etcd-max-txn-ops", strconv.Itoa(d.TxnOps), "`N` operations in a transaction"),
		text("etcd-max-connections", strconv.Itoa(d.Connections), "`N` connections of etcd clients"),
		text("etcd-keyspace-connections", strconv.Itoa(d.KeyspaceConnections), "`N` connections with certificates for one keyspace"),
		text("etcd-keyspace-requests", strconv.Itoa(d.KeyspaceRequests), "`N` requests under way per keyspace"),
		text("etcd-keyspace-streams", strconv.Itoa(d.KeyspaceStreams), "`N` streams per keyspace"),
		text("etcd-keyspace-watches", strconv.Itoa(d.KeyspaceWatches), "`N` watches per keyspace"),
		text("etcd-watch-progress-interval", etcd.DefaultProgressInterval.String(), "`DURATION` between progress notifications to an idle watch"),
		text("etcd-keyspace-bytes", fmt.Sprintf("%dMiB", d.KeyspaceBytes>>20), "`SIZE` of requests under way, and of unread answers, per keyspace"),
	}
}

// etcdOptions say how a node serves etcd's API.
type etcdOptions struct {
	// listen is nil if it does not.
	listen    func() (net.Listener, error)
	advertise string
	config    etcd.Config
}

func (s *settings) etcd() etcdOptions {
	count := func(name string) int { return int(s.number(name, 1, 1<<20)) }
	addr := s.address("etcd-listen")
	o := etcdOptions{advertise: s.address("etcd-advertise"), config: etcd.Config{
		Plain:            !s.on("etcd-tls") && isLoopback(addr),
		ProgressInterval: s.duration("etcd-watch-progress-interval", 100*time.Millisecond, 24*time.Hour),
		Limits: etcd.Limits{
			RequestBytes: int(s.bytes("etcd-max-request-bytes", 1<<10, etcd.MaxRequestBytes)), TxnOps: count("etcd-max-txn-ops"),
			Connections: count("etcd-max-connections"), KeyspaceConnections: count("etcd-keyspace-connections"),
			KeyspaceRequests: count("etcd-keyspace-requests"), KeyspaceStreams: count("etcd-keyspace-streams"),
			KeyspaceWatches: count("etcd-keyspace-watches"),
			KeyspaceBytes:   int(s.bytes("etcd-keyspace-bytes", 4<<20, 1<<30)),
		},
	}}
	if addr != "" {
		o.listen = func() (net.Listener, error) { return net.Listen("tcp", addr) }
	}
	switch x := s.find("etcd-advertise"); {
	case o.advertise == "":
	case addr == "":
		s.fault(x, "nothing is served there without --etcd-listen")
	case dialableHost(o.advertise) == "":
		s.fault(x, "nobody can dial %s", o.advertise)
	}
	return o
}

// url returns what clients are told of a node that listens on bound.
func (o etcdOptions) url(bound string, node flotilla.Config) string {
	machine, _ := os.Hostname()
	host := cmp.Or(dialableHost(bound), dialableHost(node.Advertise), dialableHost(node.InitialCluster[node.NodeID]), dialableHost(node.Listen), machine)
	_, port, _ := net.SplitHostPort(bound)
	addr := cmp.Or(o.advertise, net.JoinHostPort(host, port))
	if o.config.Plain {
		return "http://" + addr
	}
	return "https://" + addr
}

// dialableHost returns the host of addr, or "" for a wildcard.
func dialableHost(addr string) string {
	host, _, _ := net.SplitHostPort(addr)
	if net.ParseIP(host).IsUnspecified() {
		return ""
	}
	return host
}
