package server

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/replica/guard"
	"flotilla/internal/status/bundle"
	"flotilla/internal/tenant/certauth"
	"flotilla/internal/tenant/fair"
	"flotilla/raft/wire"
	"flotilla/server/audit"
)

// Config says how a Server behaves. The zero value is fine.
type Config struct {
	// Metrics are served at /metrics; nil serves none.
	Metrics prometheus.Gatherer
	// Registerer gets the Server's own metrics; nil for none.
	Registerer prometheus.Registerer
	// Token, if not empty, is the bearer token that HTTP requests must carry. Terse health checks
	// and the static page are exempt. Use it on listeners that are not on loopback.
	Token []byte
	// ClientCerts requires a client certificate, which the listener must verify. The same paths are
	// exempt as for Token. Use it for HTTPS that is not on loopback and has no Token.
	ClientCerts bool
	// LocalNames requires a Host header that is an IP address or localhost, with the same
	// exemptions. Use it for plain HTTP on loopback without a Token. It stops DNS rebinding, where
	// a web page points its own name at loopback.
	LocalNames bool
	// LeaderWait bounds how long a request waits for its group to have a leader. It should be three
	// election timeouts. Zero means 3 s.
	LeaderWait time.Duration
	// Debug serves profiles under /debug/pprof/.
	Debug bool
	// Version is what GET /version says, beside the versions of the protocols.
	Version Version
	// Keyspaces returns this node's figures of every keyspace, sorted by name, for status and
	// metrics. It must not block. Node.Figures of package server/keyspaces fits. If it is nil, this
	// node reports none.
	Keyspaces func() []protocol.KeyspaceStatus
	// KeyspaceHistory returns the recent past of one keyspace. It may block until ctx ends, and may
	// be nil. Node.Recent of package server/keyspaces fits.
	KeyspaceHistory func(ctx context.Context, name string) protocol.KeyspaceHistory
	// Browse serves /v1/keyspaces/{keyspace}/{what}, the page's browser of keys. It must check the
	// caller's rights in the keyspace itself. Server.Browse of package server/etcd fits. If it is
	// nil, the page shows no keys.
	Browse http.HandlerFunc
	// Manual serves /docs/, where the links of findings lead. It is open to all callers. If it is
	// nil, the answer names the file to read.
	Manual http.Handler
	// Findings returns further findings for this node's part of the status. It must not block, and
	// may be nil. Node.Findings of package server/keyspaces fits.
	Findings func() []protocol.Finding
	// ConfigureBackup carries out `flotilla backup configure`. It is meant for Shipper.Configure of
	// package server/backup, and may be nil.
	ConfigureBackup func(context.Context, catalog.Backup) error
	// PrepareRecovery is called before a group is recovered, if the backup may hold writes that the
	// group's survivors lack. It is meant for Shipper.PrepareRecovery, and may be nil.
	PrepareRecovery func(ctx context.Context, group wire.GroupID, keptUpTo wire.Index) (newLife bool, _ error)
	// Backup compares the backup with the survivors of a lost quorum. A Shipper of package
	// server/backup fits. It may be nil.
	Backup ops.BackupRecovery
	// Standby makes the cluster the standby of another. Only `flotilla serve` can set it.
	Standby ops.Standbys
	// Links carries out `flotilla keyspace follow`, and the other commands that manage a keyspace's
	// link to its source. Only `flotilla serve` can set it.
	Links ops.Links
	// BundleDocuments adds files to this node's part of `flotilla debug bundle`. Each function
	// returns the value for NAME.json, and must leave out data and secrets. It may be nil.
	BundleDocuments map[string]func() any
	// Audit, if set, records administrative operations, exports and refusals. The caller closes it.
	Audit *audit.Log
	// CutOffAfter is how long the node serves data without updates from the cluster, and so without
	// learning of revocations.
	//   - A positive value is that time. Only updates from a leader of group 0 count.
	//   - A negative value means forever.
	//   - Zero means five minutes, and updates from any peer count. In a cluster that version 0.2
	//     has founded, zero means forever until upgrade level 3.
	CutOffAfter time.Duration

	// guard records panics. Open sets it.
	guard *guard.Guard
	// parts, if not nil, returns the values to use for Backup, Standby and Links. It is for a node
	// that starts those only after its Server. Open sets it.
	parts func() ops.Parts
	// keyspaces is nil for a node without keyspaces. Open sets it.
	keyspaces keyspaceNode
	// clientSocket is nil unless a test supplies the socket through a probe.Node. Open sets it.
	clientSocket func() net.PacketConn
}

// Version is the answer to GET /version.
type Version struct {
	Version string `json:"version"`
	Commit  string `json:"commit"`
	Go      string `json:"go"`
	WireMin int    `json:"wire_min"`
	WireMax int    `json:"wire_max"`
}

// errClosed is why requests end when the server closes.
var errClosed = errors.New("server closed")

// Server serves the clients of one node. All methods are safe for concurrent use.
type Server struct {
	host      Host
	cfg       Config
	limits    limits
	pool      pool
	exports   *fair.Gate // bounds concurrent exports
	metrics   metrics
	surveys   surveys
	handler   http.Handler
	startedAt time.Time
	// uploads and downloads bound the bytes of large HTTP bodies. They are separate, so that
	// stalled writers delay no reader.
	uploads, downloads *fair.Gate
	// identity returns the node and its cluster, which never change.
	identity func() protocol.Welcome
	// view returns the node's catalog, and contact tracks whether the node is cut off from the
	// cluster. If the Host is not a flotilla node (see Over), the catalog is empty and contact
	// is nil.
	view    func() *catalog.View
	contact *certauth.Contact
	// bundle answers requests for a debug bundle. It is nil unless New has made the Server.
	bundle *bundle.Source

	wholeChecks wholeChecks

	// ctx is cancelled when the server closes; tasks are the goroutines that Close joins.
	ctx   context.Context
	end   context.CancelCauseFunc
	tasks sync.WaitGroup
	mu    struct {
		sync.Mutex
		closed bool
		conns  map[*clientConn]struct{}
	}
}

// Over returns a Server in front of any Host. New does so for a node.
func Over(host Host, cfg Config) *Server { return newServer(host, cfg, defaultLimits()) }

func newServer(host Host, cfg Config, l limits) *Server {
	s := &Server{host: host, cfg: cfg, limits: l, metrics: newMetrics(cfg.Registerer)}
	s.limits.leaderWait = cmp.Or(cfg.LeaderWait, l.leaderWait)
	s.ctx, s.end = context.WithCancelCause(context.Background())
	s.mu.conns = make(map[*clientConn]struct{})
	s.exports = fair.NewGate(l.exports)
	s.uploads, s.downloads = fair.NewGate(bodyBytes), fair.NewGate(bodyBytes)
	s.startedAt = time.Now()
	s.pool = pool{work: make(chan task), done: s.ctx.Done(), max: int64(l.workers)}
	s.identity = sync.OnceValue(func() protocol.Welcome {
		status := host.Status()
		return protocol.Welcome{
			Node:      status.Node,
			Cluster:   status.Cluster,
			ClusterID: status.ClusterID,
		}
	})
	if cfg.Registerer != nil && cfg.Keyspaces != nil {
		cfg.Registerer.MustRegister(keyspaceCollector{figures: cfg.Keyspaces, findings: cfg.Findings, guard: cfg.guard})
	}

	if cfg.Registerer != nil && cfg.Audit != nil {
		cfg.Registerer.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "flotilla_audit_lost_total",
			Help: "Events that got no line in the audit log, because of a flood or of its disk. Only with --audit-log.",
		}, func() float64 { return float64(cfg.Audit.Lost()) }))
	}

	empty := &catalog.View{}
	s.view = func() *catalog.View { return empty }
	if n, ok := host.(node); ok {
		s.watchAccess(n.host)
	}
	s.handler = s.routes()
	return s
}

// Close refuses new work, closes the native connections with the shutdown code, ends the requests
// in progress, and joins everything the server started, or returns ctx's error if that takes
// longer. It is idempotent.
func (s *Server) Close(ctx context.Context) error {
	s.mu.Lock()
	s.mu.closed = true
	conns := s.mu.conns
	s.mu.conns = make(map[*clientConn]struct{})
	s.mu.Unlock()
	s.end(errClosed)
	for c := range conns {
		c.close(&closeReason{code: protocol.CloseShutdown, text: "node is stopping"})
	}

	joined := make(chan struct{})
	go func() {
		s.tasks.Wait()
		s.pool.wg.Wait()
		close(joined)
	}()
	select {
	case <-joined:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
