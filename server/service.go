package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/quic-go/quic-go"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/host/cluster/peeraddr"
	"flotilla/internal/host/probe"
	hostmetrics "flotilla/server/metrics"
	"flotilla/snapshotstream/archive"
)

// Service is a node together with a Server for its clients. It works with any kind of state
// machine. The commands `flotilla status`, `member`, `group` and `snapshot` work against it, and it
// has a status page, health checks, metrics and backups.
type Service struct {
	*flotilla.Host
	// Server serves the node's clients.
	Server *Server

	registered *registrations
}

// registrations is a Registerer that remembers its collectors. undo unregisters them when the node
// closes, so that a node can be opened again with the same Registerer.
type registrations struct {
	prometheus.Registerer
	collectors []prometheus.Collector
	undone     sync.Once
}

func (r *registrations) Register(c prometheus.Collector) error {
	err := r.Registerer.Register(c)
	if err == nil {
		r.collectors = append(r.collectors, c)
	}
	return err
}

func (r *registrations) MustRegister(collectors ...prometheus.Collector) {
	r.Registerer.MustRegister(collectors...)
	r.collectors = append(r.collectors, collectors...)
}

func (r *registrations) undo() {
	r.undone.Do(func() {
		for _, c := range r.collectors {
			r.Unregister(c)
		}
	})
}

// Open is like flotilla.Open, but also starts a Server for the node. It overwrites node.ClientConn,
// so that the Server gets the connections of clients. It sets node.RestrictedClients, which admits
// client certificates with limited rights, because the Server enforces those rights.
//
// The node's metrics are registered with cfg.Registerer until the node is closed. If cfg has
// neither Registerer nor Metrics, they go into a registry of their own.
func Open(ctx context.Context, node flotilla.Config, cfg Config) (*Service, error) {
	// The node begins to accept connections inside flotilla.Open, before the Server exists.
	// ClientConn below closes them until serving is set.
	var serving atomic.Pointer[Server]
	node.RestrictedClients = true
	// A test may pass in ctx the socket to use when the node acts as a client.
	cfg.clientSocket = probe.From(ctx).ClientSocket
	node.ClientConn = func(conn *quic.Conn) {
		if s := serving.Load(); s != nil {
			s.ServeClientConn(conn)
			return
		}
		_ = conn.CloseWithError(quic.ApplicationErrorCode(protocol.CloseShutdown), "the node is starting")
	}
	// Record failed TLS handshakes in the audit log, and still call the hook that the caller has
	// set. "native" names flotilla's own port, as opposed to etcd's.
	callersHook := node.HandshakeFailed
	if cfg.Audit != nil {
		node.HandshakeFailed = func(from net.Addr, why error) {
			cfg.Audit.HandshakeFailed("native", from, why)
			if callersHook != nil {
				callersHook(from, why)
			}
		}
	}

	host, err := flotilla.Open(ctx, node)
	if err != nil {
		return nil, err
	}
	if cfg.Registerer == nil && cfg.Metrics == nil {
		registry := prometheus.NewRegistry()
		cfg.Registerer, cfg.Metrics = registry, registry
	}

	registered := &registrations{Registerer: cfg.Registerer}
	if cfg.Registerer != nil {
		cfg.Registerer = registered
		if err := cfg.Registerer.Register(hostmetrics.New(host)); err != nil {
			return nil, errors.Join(fmt.Errorf("register the node's metrics: %w", err), host.Close(ctx))
		}
	}

	cfg.Version.Version = cmp.Or(cfg.Version.Version, node.Version)
	cfg.LeaderWait = cmp.Or(cfg.LeaderWait, 3*node.ElectionTimeout)
	s := &Service{Host: host, Server: New(host, cfg), registered: registered}
	serving.Store(s.Server)
	return s, nil
}

// Handler returns the node's HTTP handler, which serves the status page, /v1/status, /livez,
// /readyz and /metrics. Mount it at "/", beside your own routes. If the machines are those of
// package kv, it also lets callers read and write their keys. So set Config.Token or
// Config.ClientCerts, or Config.KeysNeedCredential on a loopback address.
func (s *Service) Handler() http.Handler { return s.Server.Handler() }

// Backup saves all groups of the cluster in one file, for flotilla.Restore or `flotilla cluster
// restore`. It has every write that was acknowledged before the call. A file at path is replaced
// once the new one is complete. Each group is fetched from its leader, so all nodes must be
// Services, and all machines must be Snapshotters.
//
// The groups are saved at different moments, in no promised order. So the file may have a later
// write to one group and lack an earlier write to another. A record that is written to one group
// and then deleted from another may be in neither: keep the old copy until every backup that was
// running at that write has ended.
func (s *Service) Backup(ctx context.Context, path string) error {
	view := s.View()
	var addrs []string
	for _, n := range view.Topology.Nodes {
		if n.State != catalog.NodeRemoved {
			addrs = append(addrs, n.Addr)
		}
	}

	// Connect to the cluster as a client, with this node's own certificate.
	cfg, err := node{host: s.Host, clientSocket: s.Server.cfg.clientSocket}.asClient(addrs)
	if err != nil {
		return err
	}

	c, err := client.Dial(peeraddr.WithPeerAddresses(ctx, s.Host, s.NodeID()), cfg)
	if err != nil {
		return err
	}
	defer c.Close()

	f, err := archive.Create(path, archive.Manifest{
		ClusterID: view.Identity.ClusterID, Cluster: view.Identity.ClusterName, Epoch: view.Epoch,
		Saved: time.Now().UTC().Truncate(time.Second), Program: s.Server.cfg.Version.Version,
	}, archive.Replace)
	if err != nil {
		return err
	}
	if _, err := c.Save(ctx, f, nil); err != nil {
		return errors.Join(err, f.Abort())
	}
	return nil
}

// Close stops the node as Host.Close does. It closes the Server only afterwards, so that the
// requests that the node finishes meanwhile are still answered.
func (s *Service) Close(ctx context.Context) error {
	defer s.registered.undo()
	return errors.Join(s.Host.Close(ctx), s.Server.Close(ctx))
}

// Kill stops the node as Host.Kill does, and then the Server.
func (s *Service) Kill() error {
	defer s.registered.undo()
	return errors.Join(s.Host.Kill(), s.Server.Close(context.Background()))
}
