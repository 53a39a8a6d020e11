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
	"flotilla/internal/cluster/peeraddr"
	"flotilla/internal/node"
	"flotilla/quictransport/pki"
	"flotilla/server"
)

// startNode reads the files and binds the ports that o names, and starts a node with them.
func startNode(ctx context.Context, o options, log *slog.Logger) (_ *node.Node, err error) {
	cfg := node.Config{
		Host:       o.node,
		Memory:     o.memory.bytes,
		Retention:  o.etcd.retention,
		HTTPTLS:    o.http.tls,
		Etcd:       o.etcd.config,
		AuditDir:   o.auditDir,
		Audit:      o.audit,
		ChecksOff:  o.checksOff,
		LogStalled: o.logStalled,
		Flags:      o.flags,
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

	cfg.Server = server.Config{
		Token:       token,
		Debug:       o.http.debug,
		Version:     o.version,
		CutOffAfter: o.cutOffAfter,
		Manual:      new(manual.Site),
		ClientCerts: o.http.tls && !shell.IsLoopback(o.http.addr),
		LocalNames:  !o.http.tls && len(token) == 0,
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

	release := shell.ChartRelease()
	if release == "" {
		return node.Start(names.WithAddresses(ctx), cfg)
	}
	return startInPod(names.WithAddresses(ctx), cfg, release)
}

// self describes the node to the peeraddr.Keeper that opens its TCP ports. Unguarded is the address
// of a port without authentication. Only the etcd port can be one and still have a host name: for
// the HTTP port, refuseExposedHTTP treats any name but localhost as a public address.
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

// readyLine is the first line on stdout that scripts wait for.
func readyLine(n *node.Node) string {
	return fmt.Sprintf("ready node=%d cluster=%s epoch=%d listen=%s http=%s",
		n.Host.NodeID(), n.Host.View().Identity.ClusterName, n.Host.Epoch(), n.Host.Addr(), n.HTTPAddr)
}

const failedCloseTimeout = 10 * time.Second

// stopNode closes the node within the drain timeout. A second signal ends the wait immediately.
//
// If the node has failed, the same cause may hang Close. stopNode then gives up after a further
// failedCloseTimeout, so that the supervisor can start a new process.
func stopNode(n *node.Node, drain time.Duration, signals <-chan os.Signal, log *slog.Logger) error {
	ctx, cancel := context.WithTimeout(context.Background(), drain)
	defer cancel()
	done := make(chan error, 1)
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
				errors.New("the failed node does not close"),
				"check its disk, then start it again",
			)
		case err := <-done:
			if errors.Is(err, context.DeadlineExceeded) {
				log.Warn("not everything was finished within the drain timeout", "error", err)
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
