package main

import (
	"cmp"
	"fmt"
	"math"
	"net"
	"os"
	"strconv"
	"time"

	"github.com/urfave/cli/v2"

	"flotilla"
	"flotilla/server/etcd"
	"flotilla/server/keyspaces"
)

// etcdFlags are serve's flags for etcd's API.
func etcdFlags() []cli.Flag {
	d := etcd.DefaultLimits()
	return []cli.Flag{
		text("etcd-listen", "", "TCP `HOST:PORT` that serves keyspaces over etcd's API; off loopback with TLS and client certificates"),
		toggle("etcd-tls", "use TLS and client certificates for --etcd-listen on loopback too"),
		toggle("etcd-passwords", "use TLS, and also hear etcd clients without a certificate; they reach keyspaces that have Auth on or are open"),
		text("etcd-cert", "", "use TLS, and show etcd clients the server certificate in this `FILE`; SIGHUP reads it anew"),
		text("etcd-key", "", "`FILE` with the key of --etcd-cert"),
		toggle("etcd-unsafe-plaintext", "serve etcd clients without TLS on any address; the network sees keys and passwords"),
		text("etcd-advertise", "", "`HOST:PORT` that etcd clients dial (default: --etcd-listen, with the node's host for a wildcard)"),
		text("etcd-max-request-bytes", fmt.Sprintf("%dKiB", d.RequestBytes>>10), "largest `SIZE` of an etcd request"),
		text("etcd-max-txn-ops", strconv.Itoa(d.TxnOps), "`N` operations in a transaction"),
		text("etcd-max-connections", strconv.Itoa(d.Connections), "`N` connections of etcd clients"),
		text("etcd-max-calls", strconv.Itoa(d.Calls), "`N` requests under way, and streams, of all keyspaces"),
		text("etcd-max-bytes", fmt.Sprintf("%dMiB", d.Bytes>>20), "`SIZE` of requests under way, and of unread answers, of all keyspaces"),
		text("etcd-keyspace-connections", strconv.Itoa(d.KeyspaceConnections), "`N` connections per keyspace"),
		text("etcd-keyspace-writes", "0", "`N` writes per keyspace go to the log at a time, and the rest wait; 0: no limit"),
		text("etcd-keyspace-requests", strconv.Itoa(d.KeyspaceRequests), "`N` requests under way per keyspace"),
		text("etcd-keyspace-streams", strconv.Itoa(d.KeyspaceStreams), "`N` streams per keyspace"),
		text("etcd-keyspace-watches", strconv.Itoa(d.KeyspaceWatches), "`N` watches per keyspace"),
		text("etcd-watch-progress-interval", etcd.DefaultProgressInterval.String(), "`DURATION` between progress notifications to an idle watch"),
		text("etcd-keyspace-bytes", fmt.Sprintf("%dMiB", d.KeyspaceBytes>>20), "`SIZE` of requests under way, and of unread answers, per keyspace"),
		text("etcd-auto-compaction-mode", "periodic", "`MODE` of the retention: periodic or revision"),
		text("etcd-auto-compaction-retention", "0", "`HISTORY` that keyspaces keep: a duration, hours or revisions; 0 keeps all; set it on every node"),
	}
}

// etcdOptions say how a node serves etcd's API.
type etcdOptions struct {
	// listen is nil if it does not.
	listen    func() (net.Listener, error)
	advertise string
	config    etcd.Config
	// certFile and keyFile are those of the operator's server certificate, or empty.
	certFile, keyFile string
	// retention also holds for a node that does not listen.
	retention keyspaces.Retention
}

func (s *settings) etcd() etcdOptions {
	count := func(name string) int { return int(s.number(name, 1, 1<<20)) }
	addr := s.address("etcd-listen")
	o := etcdOptions{advertise: s.address("etcd-advertise"), retention: s.retention(), config: etcd.Config{
		ProgressInterval: s.duration("etcd-watch-progress-interval", 100*time.Millisecond, 24*time.Hour),
		Limits: etcd.Limits{
			RequestBytes: int(s.bytes("etcd-max-request-bytes", 1<<10, etcd.MaxRequestBytes)), TxnOps: count("etcd-max-txn-ops"),
			Connections: count("etcd-max-connections"), KeyspaceConnections: count("etcd-keyspace-connections"),
			KeyspaceWrites:   int(s.number("etcd-keyspace-writes", 0, 1<<20)),
			KeyspaceRequests: count("etcd-keyspace-requests"), KeyspaceStreams: count("etcd-keyspace-streams"),
			KeyspaceWatches: count("etcd-keyspace-watches"),
			KeyspaceBytes:   int(s.bytes("etcd-keyspace-bytes", 4<<20, 1<<30)),
			Calls:           count("etcd-max-calls"), Bytes: int(s.bytes("etcd-max-bytes", 8<<20, min(1<<40, math.MaxInt))),
		},
	}}
	s.etcdWaysIn(addr, &o)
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

// etcdWaysIn reads the flags that say what clients must show, and what they are shown.
func (s *settings) etcdWaysIn(addr string, o *etcdOptions) {
	c, asksTLS := &o.config, s.on("etcd-tls")
	o.certFile, o.keyFile = s.text("etcd-cert"), s.text("etcd-key")
	c.Passwords, c.UnsafePlain = s.on("etcd-passwords"), s.on("etcd-unsafe-plaintext")
	c.Plain = c.UnsafePlain || isLoopback(addr) && !asksTLS && !c.Passwords && o.certFile == ""
	switch {
	case o.certFile != "" && o.keyFile == "":
		s.fault(s.find("etcd-cert"), "it needs --etcd-key")
	case o.certFile == "" && o.keyFile != "":
		s.fault(s.find("etcd-key"), "it needs --etcd-cert")
	case c.UnsafePlain && (asksTLS || c.Passwords || o.certFile != ""):
		s.fault(s.find("etcd-unsafe-plaintext"), "--etcd-tls, --etcd-passwords and --etcd-cert ask for TLS; passwords need no flag in plain text")
	case addr != "":
	case c.UnsafePlain:
		s.fault(s.find("etcd-unsafe-plaintext"), "nothing is served without --etcd-listen")
	case c.Passwords:
		s.fault(s.find("etcd-passwords"), "nothing is served without --etcd-listen")
	case o.certFile != "":
		s.fault(s.find("etcd-cert"), "nothing is served without --etcd-listen")
	}
}

// retention reads its flags as etcd does, so a period without a unit is in hours.
func (s *settings) retention() keyspaces.Retention {
	const name, maxHours = "etcd-auto-compaction-retention", 10 * 365 * 24
	if s.oneOf("etcd-auto-compaction-mode", "periodic", "revision") == "revision" {
		return keyspaces.Retention{Revisions: int64(s.number(name, 0, math.MaxInt64))}
	}
	if _, err := strconv.Atoi(s.find(name).value); err == nil {
		return keyspaces.Retention{Age: time.Duration(s.number(name, 0, maxHours)) * time.Hour}
	}
	return keyspaces.Retention{Age: s.duration(name, 0, maxHours*time.Hour)}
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
