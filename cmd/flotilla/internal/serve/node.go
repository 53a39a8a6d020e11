package serve

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"slices"
	"syscall"
	"time"

	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/manual"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/host/cluster/peeraddr"
	"flotilla/internal/node"
	"flotilla/quictransport/pki"
	"flotilla/server"
)

// startNode starts a node as the command line options o describe it:
//  1. It reads the etcd port's certificate and the HTTP token from their files.
//  2. It opens the TCP ports for HTTP and for etcd's clients. Their host names are resolved by a
//     peeraddr.Keeper, which remembers addresses in the data directory, so that the node can start
//     while the name servers are down.
//  3. It passes all of this to node.Start.
func startNode(ctx context.Context, o options, log *slog.Logger) (_ *node.Node, err error) {
	cfg := node.Config{
		Host:      o.node,
		Memory:    o.memory.bytes,
		Retention: o.etcd.retention,

		BusyWriteTime: o.etcd.busyWriteTime,
		HTTPTLS:       o.http.tls,
		Etcd:          o.etcd.config,
		AuditDir:      o.auditDir,
		Audit:         o.audit,
		ChecksOff:     o.checksOff,
		ReusesNames:   o.reusesNames,
		LogStalled:    o.logStalled,
		Flags:         o.flags,
	}
	cfg.Host.Logger = log
	cfg.Host.Version = o.version.Version
	if o.etcd.certFile != "" {
		cfg.Etcd.Certificate, err = pki.OpenServerCertificate(o.etcd.certFile, o.etcd.keyFile)
		if err != nil {
			return nil, fmt.Errorf("--etcd-cert: %w", err)
		}
	}

	token, err := shell.ReadHTTPToken(o.http.tokenFile)
	if err != nil {
		return nil, err
	}

	// Two settings protect the HTTP port. ClientCerts demands a client certificate if HTTPS is
	// reachable from other machines. LocalNames applies to plain HTTP without a token. It accepts
	// only an IP address or localhost as the Host header, which stops DNS rebinding.
	cfg.Server = server.Config{
		Token:       token,
		Debug:       o.http.debug,
		Version:     o.version,
		CutOffAfter: o.cutOffAfter,
		Manual:      new(manual.Site),
		ClientCerts: o.http.tls && !shell.IsLoopback(o.http.addr),
		LocalNames:  !o.http.tls && len(token) == 0,

		KeysNeedCredential: !o.trustsLocal,
	}
	names := peeraddr.Load(ctx, o.node.Dir)
	defer names.Close()
	peeraddr.Introduce(names, o.self(log))
	if o.etcd.addr != "" {
		o.etcd.listen = func() (net.Listener, error) { return names.ListenTCP(ctx, o.etcd.addr) }
	}

	cfg.HTTPListener, err = names.ListenTCP(ctx, o.http.addr)
	if err != nil {
		return nil, fmt.Errorf("listen for HTTP on %s: %w", o.http.addr, err)
	}
	if o.etcd.listen != nil {
		cfg.EtcdListener, err = o.etcd.listen()
		if err != nil {
			return nil, errors.Join(fmt.Errorf("listen for etcd clients: %w", err), cfg.HTTPListener.Close())
		}
		cfg.Host.EtcdAddr = o.etcd.url(cfg.EtcdListener.Addr().String(), o.node)
	}

	// release names the Helm release in whose pod this process runs. It is empty outside such
	// a pod.
	release := shell.ChartRelease()
	if release == "" {
		return node.Start(names.WithAddresses(ctx), cfg)
	}
	return startInPod(names.WithAddresses(ctx), cfg, release)
}

// self describes the node to the peeraddr.Keeper that opens its TCP ports. Own lists this node's
// addresses, and Nodes those of the cluster's nodes.
//
// Unguarded is the address of a port without authentication, which must listen only on the address
// that its host name resolves to. Only the etcd port needs this. An HTTP port without
// authentication cannot have a host name other than localhost, because refuseExposedHTTP
// refuses that.
func (o options) self(log *slog.Logger) peeraddr.Self {
	c := &o.node
	self := peeraddr.Self{
		Own:   []string{c.Listen, c.Advertise, c.InitialCluster[c.NodeID]},
		Nodes: slices.AppendSeq(slices.Clone(c.Join), maps.Values(c.InitialCluster)),
		Log:   log,
	}
	if o.etcd.config.Plain {
		self.Unguarded = o.etcd.addr
	}
	return self
}

// readyLine returns the first line that the node prints on stdout. Scripts wait for this line to
// learn that the node is ready.
func readyLine(n *node.Node) string {
	return fmt.Sprintf("ready node=%d cluster=%s epoch=%d listen=%s http=%s",
		n.Host.NodeID(), n.Host.View().Identity.ClusterName, n.Host.Epoch(), n.Host.Addr(), n.HTTPAddr)
}

// failedCloseTimeout is how long stopNode waits for a failed node beyond the drain timeout.
const failedCloseTimeout = 10 * time.Second

// stopNode closes the node, and gives its work in progress the time drain to finish. The first
// signal has usually asked for this stop. A second one, read from signals, ends the wait
// immediately, unless it is SIGHUP.
//
// If the node has failed, the cause of the failure may also hang Close. stopNode then gives up
// after a further failedCloseTimeout, so that the supervisor can start a new process.
func stopNode(n *node.Node, drain time.Duration, signals <-chan os.Signal, log *slog.Logger) error {
	ctx, cancel := context.WithTimeout(context.Background(), drain)
	defer cancel()
	done := make(chan error, 1)
	// For a healthy node, overdue stays nil and so never fires.
	var overdue <-chan time.Time
	if n.Host.Err() != nil {
		overdue = time.After(drain + failedCloseTimeout)
	}

	go func() { done <- n.Close(ctx) }()
	for {
		select {
		case <-overdue:
			return exit.New(
				exit.Unhealthy,
				errors.New("the failed node cannot be shut down"),
				"check its disk, then start it again",
			)
		case err := <-done:
			if errors.Is(err, context.DeadlineExceeded) {
				log.Warn("some work did not finish within the drain timeout", "error", err)
				// This is no failure. Acknowledged writes are durable, and the others were refused
				// or have an unknown outcome.
				return nil
			}
			log.Info("stopped")
			if lost, ok := errors.AsType[*node.AuditError](err); ok {
				return exit.New(exit.Unhealthy, lost, "its last lines are lost: check the disk of --audit-log")
			}
			return err
		case sig := <-signals:
			if sig == syscall.SIGHUP {
				continue
			}
			return exit.New(exit.Interrupted, fmt.Errorf("second %v: stopped at once", sig), "")
		}
	}
}
