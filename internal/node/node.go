package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/part"
	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/host/cluster/peeraddr"
	"flotilla/kv"
	"flotilla/mvcc"
	"flotilla/quictransport/pki"
	"flotilla/server"
	"flotilla/server/audit"
	"flotilla/server/backup"
	"flotilla/server/bundle"
	"flotilla/server/etcd"
	"flotilla/server/keyspaces"
	"flotilla/server/link"
	"flotilla/server/link/standby"
)

// etcdDrain limits how long Close waits for etcd's clients. Otherwise a client that does not read
// its answers could use up the time that the host needs to hand over its leaderships.
const etcdDrain = 2 * time.Second

// Node is one running node. End it with one call of either Close or Kill.
//
// It puts these parts together:
//   - Host runs the Raft groups, and Keyspaces runs those of them that speak etcd's API.
//   - The native server answers flotilla's own protocol, and the requests of the HTTP port.
//   - The etcd server answers etcd's clients, on a port of its own.
//   - The links let keyspaces follow another etcd, their source. The standby keeper sets up such
//     links if this cluster is the standby of another.
//   - The shipper writes the continuous backup.
//
// A bare node (Config.Bare) is for tests. It has no native server, shipper or standby keeper.
type Node struct {
	Host      *flotilla.Host
	Keyspaces *keyspaces.Node
	// HTTPAddr is the address of the HTTP port, or empty if there is none.
	HTTPAddr string

	log *slog.Logger
	// registry has the metrics. It is nil in a bare node.
	registry *prometheus.Registry
	// recorder keeps the latest log lines for the debug bundle.
	recorder *bundle.Recorder

	// The remaining parts are nil if the configuration leaves them out.

	native   *server.Server
	audit    *audit.Log
	stopHTTP func(context.Context) error
	etcdCert *pki.ServerCertificate
	links    *link.Manager
	standby  *standby.Keeper
	shipper  *backup.Shipper
	etcd     *etcd.Server

	// reloadFailed says that the last reload of the certificates has failed.
	reloadFailed atomic.Bool
	// formerTrust is set if a reload of the certificates has replaced every trusted CA, which the
	// status warns of. It then has the credentials from before that reload.
	formerTrust atomic.Pointer[pki.Credentials]
	// checksOff names the flags with which the operator has switched off checks for damage.
	checksOff []string
	// logStalled reports whether the log output is blocked because nobody reads it. It may be nil.
	logStalled func() bool
}

// Start opens a node, and does not wait until it is ready. HTTP is served immediately, but the
// paths that need a ready node answer 503 until it is. The node owns the listeners of cfg, and
// closes them even if Start fails.
func Start(ctx context.Context, cfg Config) (*Node, error) {
	recorder := new(bundle.Recorder)
	if cfg.Host.Logger != nil {
		cfg.Host.Logger = recorder.Tee(cfg.Host.Logger)
	}

	n := &Node{
		recorder:   recorder,
		log:        cmp.Or(cfg.Host.Logger, slog.New(slog.DiscardHandler)),
		etcdCert:   cfg.Etcd.Certificate,
		logStalled: cfg.LogStalled,
	}
	n.checksOff = cfg.ChecksOff
	if len(n.checksOff) > 0 {
		n.log.Warn("corruption checks are off, so damage may go unnoticed until no intact replica is left",
			"flags", n.checksOff)
	}
	if cfg.HTTPListener != nil {
		n.HTTPAddr = cfg.HTTPListener.Addr().String()
		cfg.Host.HTTPAddr = peeraddr.Named(cfg.Host.HTTPAddr, n.HTTPAddr)
	}

	stopAnswering := answerWhileWaiting(&cfg)
	err := n.open(ctx, cfg)
	stopAnswering()
	if err != nil {
		for _, l := range []net.Listener{cfg.EtcdListener, cfg.HTTPListener} {
			if l != nil {
				err = errors.Join(err, l.Close())
			}
		}
		return nil, errors.Join(err, n.audit.Close())
	}
	if cfg.EtcdListener != nil {
		if err := n.serveEtcd(cfg); err != nil {
			if cfg.HTTPListener != nil {
				err = errors.Join(err, cfg.HTTPListener.Close())
			}
			return nil, errors.Join(err, n.Close(ctx))
		}
	} else {
		// There is no etcd port, and so there are no clients to report on. Answer the requests of a
		// diagnosis anyway, with an empty report. Otherwise the diagnosis would list this node as
		// missing.
		diagnose.Serve(n.Host, func(flotilla.GroupID) diagnose.Report { return diagnose.Report{} })
	}
	if !cfg.Bare {
		n.completeServer(cfg)
	}
	// HTTP comes last, so that its first status and metrics already cover all parts.
	if cfg.HTTPListener != nil {
		n.stopHTTP = n.serveHTTP(cfg)
	}
	return n, nil
}

// open starts the host, the keyspaces, the links and the backup.
func (n *Node) open(ctx context.Context, cfg Config) (err error) {
	if cfg.AuditDir != "" {
		n.audit, err = audit.Open(cfg.AuditDir, cfg.Audit)
		if err != nil {
			return fmt.Errorf("--audit-log: %w", err)
		}
	}
	if cfg.Host.NewMachine == nil {
		// A group that is not a keyspace runs the plain key-value store kv by default. Vet
		// validates its commands before they are proposed. NoGoexit promises that kv never calls
		// runtime.Goexit, so the host need not guard against that.
		cfg.Host.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return kv.New() }
		cfg.Host.Vet, cfg.Host.NoGoexit = kv.Vet, true
	}

	n.Keyspaces, err = keyspaces.Open(&cfg.Host, mvcc.Options{
		Logger:    n.log,
		Memory:    cfg.Memory,
		FreeSpace: cfg.FreeSpace,
	})
	if err != nil {
		return err
	}
	if cfg.ReusesNames {
		n.Keyspaces.ReuseAllNames()
	}

	if err := n.openHost(ctx, cfg); err != nil {
		return errors.Join(err, n.Keyspaces.Close())
	}

	n.Keyspaces.Start(n.Host)
	n.Keyspaces.AutoCompact(cfg.Retention)
	n.Keyspaces.SetBusyWriteTime(cfg.BusyWriteTime)
	n.links = link.Start(n.Keyspaces, link.Config{Logger: n.log, Dial: cfg.DialSource})
	if !cfg.Bare {
		n.shipper = backup.Start(n.Keyspaces, cfg.Host.Dir, n.log)
	}
	return nil
}

// completeServer starts the standby's keeper, which needs the etcd port, and adds all parts to the
// native server.
func (n *Node) completeServer(cfg Config) {
	n.standby = standby.Start(standby.Config{
		Keyspaces: n.Keyspaces,
		Links:     n.links,
		Logger:    n.log,
		Port:      n.etcdPort,
		Dial:      cfg.DialSource,
	})
	parts := []part.Part{n.Keyspaces.Part(), n.links.Part(), n.standby.Part(), n.shipper.Part()}
	if n.etcd != nil {
		parts = append(parts, n.etcd.Part())
	}
	n.native.Add(append(parts, part.Part{Findings: n.findings})...)
}

// etcdPort describes the port on which the node serves etcd's API. It returns the zero Port if no
// such server runs.
func (n *Node) etcdPort() ops.Port {
	if s := n.Etcd(); s != nil {
		return s.Port()
	}
	return ops.Port{}
}

// openHost opens the host. Unless the node is bare, it opens the native server too.
func (n *Node) openHost(ctx context.Context, cfg Config) (err error) {
	if cfg.Bare {
		n.Host, err = flotilla.Open(ctx, cfg.Host)
		return err
	}

	registry := prometheus.NewRegistry()
	n.registry = registry
	registry.MustRegister(prometheus.NewCounterFunc(
		prometheus.CounterOpts{
			Name: "flotilla_panics_total",
			Help: "Panics that were caught. Status and the log name the keyspace and the work.",
		},
		func() float64 { return float64(n.Keyspaces.Guard().Total()) }))
	registry.MustRegister(
		collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
	)
	c := cfg.Server
	c.Metrics = registry
	c.Registerer = registry
	c.Audit = n.audit
	c.AwaitsParts = true
	c.BundleDocuments = map[string]func() any{
		"log":    func() any { return n.recorder.Lines() },
		"events": func() any { return n.Keyspaces.Events() },
	}
	if cfg.Flags != nil {
		c.BundleDocuments["flags"] = cfg.Flags
	}

	service, err := server.Open(ctx, cfg.Host, c)
	if err != nil {
		return err
	}
	n.Host, n.native = service.Host, service.Server
	if cfg.EtcdListener == nil { // Otherwise the etcd port's server exports this gauge.
		registry.MustRegister(prometheus.NewGaugeFunc(
			prometheus.GaugeOpts{Name: diagnose.OverdueMetric, Help: diagnose.OverdueHelp},
			func() float64 { return float64(n.native.OverdueCertificates()) }))
	}
	return nil
}

func (n *Node) serveEtcd(cfg Config) error {
	c := cfg.Etcd
	c.ElectionTimeout = cmp.Or(c.ElectionTimeout, cfg.Host.ElectionTimeout)
	c.CutOffAfter = cmp.Or(c.CutOffAfter, cfg.Server.CutOffAfter)
	c.Logger = cmp.Or(c.Logger, n.log)
	c.Audit = cmp.Or(c.Audit, n.audit)
	// Have the native server's metrics count the writes, reads and refusals of etcd's clients,
	// unless the configuration has callbacks of its own for them.
	if n.native != nil && c.Wrote == nil && c.Read == nil && c.Refused == nil {
		c.Wrote = n.native.Wrote
		c.Read = n.native.Read
		c.Refused = n.native.Refused
	}

	if n.native != nil {
		c.OverdueElsewhere = n.native.OverdueCertificates
	}

	c.Links = n.Links()
	s, err := etcd.Serve(cfg.EtcdListener, n.Keyspaces, c)
	if err != nil {
		return err
	}

	n.log.Info("serving etcd's API", "listen", s.Addr(), "url", cfg.Host.EtcdAddr)
	if c.UnsafePlain {
		n.log.Warn("etcd's API is served without TLS: the network can read and change keys, passwords and tokens")
	}

	n.etcd = s
	n.warnOfEtcdCertificate()
	return nil
}

// Etcd returns the server of the etcd port, or nil if there is none.
func (n *Node) Etcd() *etcd.Server { return n.etcd }

// Links returns the manager of this node's links between keyspaces and their sources.
func (n *Node) Links() *link.Manager { return n.links }

// Shipper returns the shipper that writes this node's share of the continuous backup, or nil if the
// node is bare.
func (n *Node) Shipper() *backup.Shipper { return n.shipper }

// AuditError is the error of Close if the last lines of the audit log could not be written.
type AuditError struct{ Err error }

// Error implements error.
func (e *AuditError) Error() string { return e.Err.Error() }

// Unwrap returns Err.
func (e *AuditError) Unwrap() error { return e.Err }

// Close stops the node gracefully, and cuts that short when ctx ends. The order matters:
//   - The etcd port closes first, because a closing host would refuse writes, and etcd's clients do
//     not retry a refused write.
//   - The host closes before the native and HTTP servers, so that these can still deliver the
//     answers to the requests that the host finishes.
func (n *Node) Close(ctx context.Context) error {
	var errs []error
	if s := n.Etcd(); s != nil {
		ctx, cancel := context.WithTimeout(ctx, etcdDrain)
		defer cancel()
		errs = append(errs, s.Close(ctx))
	}

	n.closeLinks()
	if s := n.Shipper(); s != nil {
		s.Close()
	}

	errs = append(errs, n.Host.Close(ctx))
	if n.native != nil {
		errs = append(errs, n.native.Close(ctx))
	}
	if n.stopHTTP != nil {
		errs = append(errs, n.stopHTTP(ctx))
	}

	errs = append(errs, n.Keyspaces.Close())
	if err := n.audit.Close(); err != nil {
		errs = append(errs, &AuditError{err})
	}
	return errors.Join(errs...)
}

func (n *Node) closeLinks() {
	if n.standby != nil {
		n.standby.Close()
	}
	n.Links().Close()
}

// Kill stops the node as a crash would: it hands nothing over, notifies no peer and cuts its
// clients off.
func (n *Node) Kill() error {
	cancelledCtx, cancel := context.WithCancel(context.Background())
	cancel()
	if s := n.Etcd(); s != nil {
		// With a cancelled context, this call and stopHTTP below cut all connections. Their errors
		// only report that, and are ignored.
		_ = s.Close(cancelledCtx)
	}
	if s := n.Shipper(); s != nil {
		s.Abandon()
	}

	err := n.Host.Kill()
	n.closeLinks()
	if n.stopHTTP != nil {
		_ = n.stopHTTP(cancelledCtx)
	}
	if n.native != nil {
		err = errors.Join(err, n.native.Close(context.Background()))
	}
	err = errors.Join(err, n.audit.Close())
	n.Keyspaces.Abandon()
	return err
}
