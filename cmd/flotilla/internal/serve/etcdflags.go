package serve

import (
	"cmp"
	"fmt"
	"math"
	"net"
	"os"
	"strconv"
	"time"

	"flotilla"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/server/etcd"
	"flotilla/server/keyspaces"

	"github.com/urfave/cli/v2"
)

// etcdFlags returns the flags of "flotilla serve" that concern etcd's API.
func etcdFlags() []cli.Flag {
	d := etcd.DefaultLimits()
	return []cli.Flag{
		cmdline.Text("etcd-listen", "",
			"TCP `HOST:PORT` that serves keyspaces over etcd's API; clients need TLS and a certificate; "+
				"a loopback address needs --etcd-tls or --unsafe-trust-local"),
		cmdline.Toggle("etcd-tls", "use TLS and client certificates for --etcd-listen on loopback, as on any other address"),
		cmdline.Toggle("etcd-passwords",
			"use TLS, and also accept etcd clients without a certificate; they reach keyspaces that have Auth on or are open"),
		cmdline.Text("etcd-cert", "", "use TLS, and show etcd clients the server certificate in this `FILE`; SIGHUP reads it again"),
		cmdline.Text("etcd-key", "", "`FILE` with the key of --etcd-cert"),
		cmdline.Text("etcd-cert-dir", "", "use TLS, and give keyspaces their own server certificates: a `DIR` with KEYSPACE.crt and KEYSPACE.key"),
		cmdline.Toggle("etcd-unsafe-plaintext", "serve etcd clients without TLS on any address; the network sees keys and passwords"),
		cmdline.Text("etcd-advertise", "",
			"`HOST:PORT` that etcd clients dial; HOST is never taken for a keyspace's name (default: --etcd-listen, with the node's host in place of 0.0.0.0)"),
		requestBytesFlag(),
		txnOpsFlag(),
		cmdline.Text("etcd-max-connections", strconv.Itoa(d.Connections),
			"at most `N` connections of etcd clients, and a quarter more for keyspaces that have few"),
		cmdline.Text("etcd-max-calls", strconv.Itoa(d.Calls), "at most `N` concurrent requests and streams over all keyspaces"),
		cmdline.Text(
			"etcd-max-bytes",
			fmt.Sprintf("%dMiB", d.Bytes>>20),
			"maximum `SIZE` of pending requests and unread responses over all keyspaces",
		),
		cmdline.Text("etcd-keyspace-connections", strconv.Itoa(d.KeyspaceConnections),
			"at most `N` connections per keyspace"),
		cmdline.Text("etcd-keyspace-writes", "0", "`N` writes per keyspace go to the log at a time, and the rest wait; 0: no limit; use the setting write-rate instead"),
		cmdline.Text("etcd-busy-write-time", "",
			"while keyspaces compete for the CPUs, hold busy ones back so that their writes take this `DURATION`; "+
				"more gives them a higher rate, and less gives quiet keyspaces quicker answers "+
				"(default: 5ms to 20ms, by what a write costs on this machine)"),
		cmdline.Text("etcd-keyspace-requests", strconv.Itoa(d.KeyspaceRequests),
			"at most `N` concurrent requests per keyspace"),
		cmdline.Text("etcd-keyspace-streams", strconv.Itoa(d.KeyspaceStreams), "at most `N` streams per keyspace"),
		cmdline.Text("etcd-keyspace-watches", strconv.Itoa(d.KeyspaceWatches), "at most `N` watches per keyspace"),
		cmdline.Text("etcd-watch-progress-interval", etcd.DefaultProgressInterval.String(),
			"`DURATION` between progress notifications to an idle watch"),
		cmdline.Text("etcd-slow-request-threshold", etcd.DefaultSlowRequest.String(),
			"`DURATION` from which a request is logged as slow and listed by keyspace show"),
		cmdline.Toggle("etcd-log-no-keys", "leave the keys of slow requests out of the log"),
		cmdline.Text(
			"etcd-keyspace-bytes",
			fmt.Sprintf("%dMiB", d.KeyspaceBytes>>20),
			"maximum `SIZE` of pending requests and unread responses per keyspace",
		),
		cmdline.Text("etcd-auto-compaction-mode", "periodic", "`MODE` of the retention: periodic or revision"),
		cmdline.Text("etcd-auto-compaction-retention", "0",
			"`HISTORY` that keyspaces keep: a duration, hours or revisions; 0 keeps all; the setting compaction overrides it"),
	}
}

// requestBytesFlag and txnOpsFlag are the limits that programs raise at their etcd, so
// "flotilla dev" has them too.
func requestBytesFlag() cli.Flag {
	standard := fmt.Sprintf("%dKiB", etcd.DefaultLimits().RequestBytes>>10)
	return cmdline.Text("etcd-max-request-bytes", standard, "largest `SIZE` of an etcd request")
}

func txnOpsFlag() cli.Flag {
	standard := strconv.Itoa(etcd.DefaultLimits().TxnOps)
	return cmdline.Text("etcd-max-txn-ops", standard, "at most `N` operations in a transaction")
}

func readRequestBytes(s *cmdline.Settings) int {
	return int(s.Bytes("etcd-max-request-bytes", 1<<10, etcd.MaxRequestBytes))
}

func readTxnOps(s *cmdline.Settings) int { return int(s.Number("etcd-max-txn-ops", 1, 1<<20)) }

// readBusyWriteTime returns 0 if the node is to derive the time.
func readBusyWriteTime(s *cmdline.Settings) time.Duration {
	if s.Text("etcd-busy-write-time") == "" {
		return 0
	}
	return s.Duration("etcd-busy-write-time", time.Millisecond, time.Second)
}

// etcdOptions say how a node serves etcd's API.
type etcdOptions struct {
	// addr is the address to listen on. If it is empty, the function listen is called to open the
	// port. If listen is nil too, the node does not serve etcd's API.
	addr      string
	listen    func() (net.Listener, error)
	advertise string
	config    etcd.Config
	// certFile and keyFile are those of the operator's server certificate, or empty.
	certFile, keyFile string
	// retention says how much history keyspaces keep. It also applies at a node that does not serve
	// etcd's API.
	retention     keyspaces.Retention
	busyWriteTime time.Duration
}

// readEtcdOptions reads the flags of etcdFlags. The numbers that are passed with a flag's name are
// the lowest and the highest value allowed. An invalid value is recorded as an error in s.
func readEtcdOptions(s *cmdline.Settings) etcdOptions {
	count := func(name string) int { return int(s.Number(name, 1, 1<<20)) }
	addr := s.Address("etcd-listen")
	o := etcdOptions{
		advertise:     s.Address("etcd-advertise"),
		retention:     readRetention(s),
		busyWriteTime: readBusyWriteTime(s),
		config: etcd.Config{
			ProgressInterval: s.Duration("etcd-watch-progress-interval", 100*time.Millisecond, 24*time.Hour),
			SlowRequest:      s.Duration("etcd-slow-request-threshold", time.Millisecond, time.Hour),
			LogNoKeys:        s.On("etcd-log-no-keys"),
			Limits: etcd.Limits{
				RequestBytes:        readRequestBytes(s),
				TxnOps:              readTxnOps(s),
				Connections:         count("etcd-max-connections"),
				KeyspaceConnections: count("etcd-keyspace-connections"),
				KeyspaceWrites:      int(s.Number("etcd-keyspace-writes", 0, 1<<20)),
				KeyspaceRequests:    count("etcd-keyspace-requests"),
				KeyspaceStreams:     count("etcd-keyspace-streams"),
				KeyspaceWatches:     count("etcd-keyspace-watches"),
				KeyspaceBytes:       int(s.Bytes("etcd-keyspace-bytes", 4<<20, 1<<30)),
				Calls:               count("etcd-max-calls"),
				Bytes:               int(s.Bytes("etcd-max-bytes", 8<<20, min(1<<40, math.MaxInt))),
			},
		},
	}
	readEtcdSecurity(s, addr, &o)
	if addr != "" {
		o.addr = addr
	}

	switch x := s.Find("etcd-advertise"); {
	case o.advertise == "":
		// --etcd-advertise is not given, so there is nothing to check.
	case addr == "":
		s.Invalid(x, "nothing is served there without --etcd-listen")
	case shell.DialableHost(o.advertise) == "":
		s.Invalid(x, "nobody can dial %s", o.advertise)
	}
	return o
}

// readEtcdSecurity reads the flags for TLS, server certificates and client authentication at the
// etcd port.
func readEtcdSecurity(s *cmdline.Settings, addr string, o *etcdOptions) {
	c, asksTLS := &o.config, s.On("etcd-tls")
	o.certFile = s.Text("etcd-cert")
	o.keyFile = s.Text("etcd-key")
	c.CertificateDir = s.Text("etcd-cert-dir")
	c.Passwords, c.UnsafePlain = s.On("etcd-passwords"), s.On("etcd-unsafe-plaintext")
	needsTLS := asksTLS || c.Passwords || o.certFile != "" || c.CertificateDir != ""
	// The port runs without TLS if the operator insists, or if it is on loopback and no flag
	// needs TLS. The latter needs the operator's consent too (refuseOpenLoopback).
	c.Plain = c.UnsafePlain || (shell.IsLoopback(addr) && !needsTLS)
	switch {
	case c.CertificateDir != "" && (addr == "" || c.UnsafePlain):
		s.Invalid(s.Find("etcd-cert-dir"), "it needs --etcd-listen with TLS")
	case o.certFile != "" && o.keyFile == "":
		s.Invalid(s.Find("etcd-cert"), "it needs --etcd-key")
	case o.certFile == "" && o.keyFile != "":
		s.Invalid(s.Find("etcd-key"), "it needs --etcd-cert")
	case c.UnsafePlain && (asksTLS || c.Passwords || o.certFile != ""):
		s.Invalid(s.Find("etcd-unsafe-plaintext"), "--etcd-tls, --etcd-passwords and --etcd-cert ask for TLS; passwords need no flag in plain text")
	case addr == "":
		refuseSecurityWithoutPort(s, o)
	}
}

// refuseSecurityWithoutPort records an error if a flag configures the etcd port's security although
// --etcd-listen is missing.
func refuseSecurityWithoutPort(s *cmdline.Settings, o *etcdOptions) {
	c := &o.config
	switch {
	case c.UnsafePlain:
		s.Invalid(s.Find("etcd-unsafe-plaintext"), "nothing is served without --etcd-listen")
	case c.Passwords:
		s.Invalid(s.Find("etcd-passwords"), "nothing is served without --etcd-listen")
	case o.certFile != "":
		s.Invalid(s.Find("etcd-cert"), "nothing is served without --etcd-listen")
	}
}

// readRetention reads the auto-compaction flags as etcd does, so a period without a unit is
// in hours.
func readRetention(s *cmdline.Settings) keyspaces.Retention {
	const name, maxHours = "etcd-auto-compaction-retention", 10 * 365 * 24
	if s.OneOf("etcd-auto-compaction-mode", "periodic", "revision") == "revision" {
		return keyspaces.Retention{Revisions: int64(s.Number(name, 0, math.MaxInt64))}
	}
	if _, err := strconv.Atoi(s.Find(name).Value); err == nil {
		return keyspaces.Retention{Age: time.Duration(s.Number(name, 0, maxHours)) * time.Hour}
	}
	return keyspaces.Retention{Age: s.Duration(name, 0, maxHours*time.Hour)}
}

// url returns the URL that etcd clients should dial. bound is the address that the listener has
// actually bound. --etcd-advertise decides if it is set. Otherwise the URL has the first of the
// hosts below that is no wildcard, such as 0.0.0.0.
func (o etcdOptions) url(bound string, node flotilla.Config) string {
	machine, _ := os.Hostname()
	host := cmp.Or(
		shell.DialableHost(o.addr), // a host name stays a name, which is what the certificate lists
		shell.DialableHost(bound),
		shell.DialableHost(node.Advertise),
		shell.DialableHost(node.InitialCluster[node.NodeID]),
		shell.DialableHost(node.Listen),
		machine,
	)
	_, port, _ := net.SplitHostPort(bound)
	addr := cmp.Or(o.advertise, net.JoinHostPort(host, port))
	if o.config.Plain {
		return "http://" + addr
	}
	return "https://" + addr
}
