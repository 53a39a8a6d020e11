package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/kv"
	"flotilla/mvcc"
	"flotilla/quictransport/pki"
	"flotilla/server"
	"flotilla/server/audit"
	"flotilla/server/backup"
	"flotilla/server/etcd"
	"flotilla/server/keyspaces"
)

// node is one running node with its listeners: what serve runs once and dev several times.
type node struct {
	host    *flotilla.Host
	clients *server.Server
	// audit is nil without --audit-log.
	audit *audit.Log
	// httpAddr is the address bound, with its real port.
	httpAddr string
	stopHTTP func(context.Context) error

	keyspaces *keyspaces.Node
	// shipper is set a moment after the node has begun to answer for its status.
	shipper atomic.Pointer[backup.Shipper]
	// etcd is nil if the node does not serve etcd's API.
	etcd *etcd.Server
	// etcdCert is nil without --etcd-cert.
	etcdCert *pki.ServerCertificate
	// serving is etcd for the goroutines that answer for the status.
	serving atomic.Pointer[etcd.Server]
	// notReloaded has the result of the last reload of the certificates.
	notReloaded atomic.Pointer[error]
}

// startNode opens a node. HTTP is served at once; paths that need readiness answer 503 until then.
func startNode(ctx context.Context, o serveOptions, log *slog.Logger) (*node, error) {
	if o.etcd.certFile != "" {
		var err error
		if o.etcd.config.Certificate, err = pki.OpenServerCertificate(o.etcd.certFile, o.etcd.keyFile); err != nil {
			return nil, fmt.Errorf("--etcd-cert: %w", err)
		}
	}
	web, err := net.Listen("tcp", o.http.addr) // first, so that a busy port is found before the node starts
	if err != nil {
		return nil, fmt.Errorf("listen for HTTP on %s: %w", o.http.addr, err)
	}
	n := &node{httpAddr: web.Addr().String(), etcdCert: o.etcd.config.Certificate}
	var etcdListener net.Listener
	if o.etcd.listen != nil {
		if etcdListener, err = o.etcd.listen(); err != nil {
			return nil, errors.Join(fmt.Errorf("listen for etcd clients: %w", err), web.Close())
		}
		o.node.EtcdAddr = o.etcd.url(etcdListener.Addr().String(), o.node)
	}
	if err := n.open(ctx, o, log); err != nil {
		if etcdListener != nil {
			err = errors.Join(err, etcdListener.Close())
		}
		return nil, errors.Join(err, web.Close(), n.audit.Close())
	}
	n.stopHTTP = serveHTTP(web, o.http, n.host.TLS(), n.clients.Handler(), n.audit)
	if etcdListener != nil {
		o.etcd.config.ElectionTimeout, o.etcd.config.Logger, o.etcd.config.Wrote = o.node.ElectionTimeout, log, n.clients.Wrote
		o.etcd.config.Read, o.etcd.config.Refused = n.clients.Read, n.clients.Refused
		o.etcd.config.Audit, o.etcd.config.CutOffAfter = n.audit, o.cutOffAfter
		if n.etcd, err = etcd.Serve(etcdListener, n.keyspaces, o.etcd.config); err != nil {
			return nil, errors.Join(err, n.close(ctx))
		}
		log.Info("serving etcd's API", "listen", n.etcd.Addr(), "url", o.node.EtcdAddr)
		if o.etcd.config.UnsafePlain {
			log.Warn("etcd's API is served without TLS: the network can read and change keys, passwords and tokens")
		}
		n.serving.Store(n.etcd)
		n.warnOfEtcdCertificate(log)
	}
	return n, nil
}

// findings are those that the node's keyspaces, its etcd port and its certificate files add to its status.
func (n *node) findings() []protocol.Finding {
	list := n.keyspaces.Findings()
	if s := n.shipper.Load(); s != nil {
		list = append(list, s.Findings()...)
	}
	if s := n.serving.Load(); s != nil {
		list = append(list, s.Findings()...)
	}
	if err := n.notReloaded.Load(); err != nil && *err != nil {
		list = append(list, protocol.Finding{
			Level: protocol.LevelWarning, Code: "certificate_not_reloaded", Node: n.host.NodeID(),
			Text: fmt.Sprintf("node %d has refused its certificate files, and keeps the old certificate", n.host.NodeID()),
			Next: "its log says why; correct the files now, because it would not start with them",
		})
	}
	return list
}

// browse serves the page's browser of keys. A node without an etcd port shows keys to nobody.
func (n *node) browse(w http.ResponseWriter, r *http.Request) {
	if s := n.serving.Load(); s != nil {
		s.Browse(w, r)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusNotFound)
	_ = printJSON(w, map[string]string{"message": "this node has no etcd port, so it shows no keys: ask one with --etcd-listen"})
}

func (n *node) warnOfEtcdCertificate(log *slog.Logger) {
	for _, f := range n.etcd.Findings() {
		log.Warn(f.Text, "next", f.Next)
	}
}

// reloadEtcdCertificate reads --etcd-cert anew, and checks what the etcd port shows from now on.
func (n *node) reloadEtcdCertificate(log *slog.Logger) (err error) {
	if n.etcdCert != nil {
		if err = n.etcdCert.Reload(); err != nil {
			log.Error("--etcd-cert not reloaded, the old one stays", "error", err)
		} else {
			log.Info("--etcd-cert reloaded", "expires", n.etcdCert.Current().Leaf.NotAfter)
		}
	}
	if n.etcd != nil {
		n.warnOfEtcdCertificate(log)
	}
	return err
}

func (n *node) open(ctx context.Context, o serveOptions, log *slog.Logger) error {
	token, err := readHTTPToken(o.http.tokenFile)
	if err != nil {
		return err
	}
	if o.auditDir != "" {
		if n.audit, err = audit.Open(o.auditDir, o.audit); err != nil {
			return fmt.Errorf("--audit-log: %w", err)
		}
	}
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	c := o.node
	c.HTTPAddr, c.Logger, c.Version = n.httpAddr, log, versionInfo().Version
	c.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return kv.New() }
	c.Vet = kv.Vet
	c.NoGoexit = true
	if n.keyspaces, err = keyspaces.Open(&c, mvcc.Options{Logger: log, Memory: o.memory.bytes}); err != nil {
		return err
	}
	service, err := server.Open(ctx, c, server.Config{
		Metrics: registry, Registerer: registry, Token: token, Debug: o.http.debug, Version: versionInfo(),
		ClientCerts: o.http.tls && !isLoopback(o.http.addr), LocalNames: !o.http.tls && len(token) == 0,
		KeyspaceHistory: n.keyspaces.Recent, Browse: n.browse, ConfigureBackup: n.configureBackup,
		Keyspaces: n.keyspaces.Figures, Findings: n.findings, Audit: n.audit, CutOffAfter: o.cutOffAfter,
	})
	if err != nil {
		return errors.Join(err, n.keyspaces.Close())
	}
	n.host, n.clients = service.Host, service.Server
	n.keyspaces.Start(n.host)
	n.keyspaces.AutoCompact(o.etcd.retention)
	shipper := backup.Start(n.keyspaces, c.Dir, log)
	n.shipper.Store(shipper)
	registry.MustRegister(shipper.Collectors()...)
	return nil
}

func (n *node) configureBackup(ctx context.Context, b catalog.Backup) error {
	if s := n.shipper.Load(); s != nil {
		return s.Configure(ctx, b)
	}
	return &flotilla.Error{Code: flotilla.CodeNoLeader, Detail: "the node is starting"}
}

// readyLine is the first line on stdout that scripts wait for.
func (n *node) readyLine() string {
	return fmt.Sprintf("ready node=%d cluster=%s epoch=%d listen=%s http=%s",
		n.host.NodeID(), n.host.View().Identity.ClusterName, n.host.Epoch(), n.host.Addr(), n.httpAddr)
}

// etcdDrain bounds the wait for etcd clients, so that one that does not read leaves the host time to hand over.
const etcdDrain = 2 * time.Second

// close stops the node gracefully until ctx ends. Clients of etcd repeat no refused write, so they are sent away first.
// The host closes before the other servers, so that the requests it finishes can still be answered.
func (n *node) close(ctx context.Context) error {
	var err error
	if n.etcd != nil {
		ctx, cancel := context.WithTimeout(ctx, etcdDrain)
		defer cancel()
		err = n.etcd.Close(ctx)
	}
	n.shipper.Load().Close()
	return errors.Join(err, n.host.Close(ctx), n.clients.Close(ctx), n.stopHTTP(ctx), n.keyspaces.Close(), n.closeAudit())
}

func (n *node) closeAudit() error {
	if err := n.audit.Close(); err != nil {
		return fail(exitUnhealthy, err, "its last lines are lost: check the disk of --audit-log")
	}
	return nil
}

// kill stops the node as a crash would: it hands nothing over, says goodbye to nobody and cuts its clients off.
func (n *node) kill() error {
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	if n.etcd != nil {
		_ = n.etcd.Close(ended) // this and stopHTTP report the connections that they cut
	}
	n.shipper.Load().Abandon()
	err := n.host.Kill()
	_ = n.stopHTTP(ended)
	err = errors.Join(err, n.clients.Close(context.Background()), n.audit.Close())
	n.keyspaces.Abandon()
	return err
}

const failedPatience = 10 * time.Second

// stop closes the node within the drain time; a second signal ends the process at once. If the node has failed, whatever ails it
// may hang its closing too. So stop returns after failedPatience more, and the supervisor can start a new process.
func (n *node) stop(drain time.Duration, signals <-chan os.Signal, log *slog.Logger) error {
	ctx, cancel := context.WithTimeout(context.Background(), drain)
	defer cancel()
	done := make(chan error, 1)
	var overdue <-chan time.Time
	if n.host.Err() != nil {
		overdue = time.After(drain + failedPatience)
	}
	go func() { done <- n.close(ctx) }()
	for {
		select {
		case <-overdue:
			return fail(exitUnhealthy, errors.New("the failed node does not close"), "check its disk, then start it again")
		case err := <-done:
			if errors.Is(err, context.DeadlineExceeded) {
				log.Warn("not everything was finished within the drain timeout", "error", err)
				return nil // what is durable stays durable; the rest was refused or is unknown to its callers
			}
			log.Info("stopped")
			return err
		case sig := <-signals:
			if sig == syscall.SIGHUP {
				continue
			}
			return fail(exitInterrupted, fmt.Errorf("second %v: stopped at once", sig), "")
		}
	}
}
