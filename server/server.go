package server

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/util/fair"
	"flotilla/internal/util/guard"
	"flotilla/server/audit"
	"flotilla/server/bundle"
	"flotilla/server/keyspaces"
)

// Config configures a Server. The zero value is valid.
type Config struct {
	// Metrics is the source of the metrics at /metrics. If it is nil, none are served.
	Metrics prometheus.Gatherer
	// Registerer is where the Server registers its own metrics. It may be nil.
	Registerer prometheus.Registerer
	// Token, if not empty, is the bearer token that HTTP requests must carry. Health checks that
	// ask for no details, and the static web page, are exempt. Use it on listeners that are not on
	// loopback.
	Token []byte
	// ClientCerts requires a client certificate, which the listener must verify. The same paths are
	// exempt as for Token. Use it for HTTPS that is not on loopback and has no Token.
	ClientCerts bool
	// LocalNames requires a Host header that is an IP address or localhost, with the same
	// exemptions. Use it for plain HTTP on loopback without a Token. It stops DNS rebinding, where
	// a web page points its own name at loopback.
	LocalNames bool
	// KeysNeedCredential keeps the keys of package kv from callers that have neither Token nor a
	// client certificate, which the listener must verify. They still get status and metrics.
	KeysNeedCredential bool
	// LeaderWait bounds how long a request waits for its group to have a leader. It should be three
	// election timeouts. Zero means 3 s.
	LeaderWait time.Duration
	// Debug serves profiles under /debug/pprof/.
	Debug bool
	// Version is the program's version, which GET /version reports together with the versions of
	// the protocols.
	Version Version
	// Manual serves the documentation under /docs/, to which the findings in the status link. It is
	// open to all callers. If it is nil, the Server answers with the name of the file to read.
	Manual http.Handler
	// Findings returns further findings for this node's part of the status. It must not block, and
	// may be nil.
	Findings func() []protocol.Finding
	// AwaitsParts says that the program will call Server.Add. Until it has, the commands that need
	// a part are answered with "the node is starting", so that clients try again.
	AwaitsParts bool
	// BundleDocuments adds files to this node's part of `flotilla debug bundle`. Each function
	// returns the value for NAME.json, and must leave out data and secrets. It may be nil.
	BundleDocuments map[string]func() any
	// Audit, if set, records administrative operations, exports and refusals. The caller closes it.
	Audit *audit.Log
	// CutOffAfter is how long the node keeps serving data while it gets no updates of the cluster's
	// catalog, and so cannot learn that a client's access was revoked.
	//   - A positive value is that time. Only updates from a leader of group 0 count.
	//   - A negative value means forever.
	//   - Zero means five minutes, and updates from any peer count.
	CutOffAfter time.Duration

	// figures returns this node's figures of all its keyspaces, sorted by name. It is nil for a
	// node without keyspaces. A test sets it for a fake host.
	figures func() []protocol.KeyspaceStatus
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

// errClosed is the cause with which requests are cancelled when the server closes.
var errClosed = errors.New("server closed")

// Server serves the clients of one node, over HTTP and over native connections, which use
// flotilla's own protocol on QUIC. All methods are safe for concurrent use.
type Server struct {
	// host and node are the same node, except in the tests that put a fake in its place. Those
	// leave node unset, and so cannot call the handlers that need it.
	host frontedHost
	node node

	cfg    Config
	limits limits
	// keyspaces is nil for a node without keyspaces. guard records panics.
	keyspaces *keyspaces.Node
	guard     *guard.Guard
	parts     atomic.Pointer[parts]
	// pool has the goroutines that run native requests.
	pool        pool
	exports     *fair.Gate // bounds concurrent exports
	exportTurns *fair.Gate // bounds those that make or send their snapshot
	paused      pausedConns
	metrics     metrics
	// surveys lets concurrent status requests share one survey, which collects the reports of
	// all nodes.
	surveys   surveys
	handler   http.Handler
	startedAt time.Time
	// uploads and downloads bound the bytes of large HTTP bodies. They are separate, so that
	// stalled writers delay no reader.
	uploads, downloads *fair.Gate
	// identity returns the ids of the node and its cluster. They never change, so they are read
	// only once.
	identity func() protocol.Welcome
	// view returns the node's catalog, and contact tracks whether the node is cut off from the
	// cluster.
	view    func() *catalog.View
	contact *certauth.Contact
	// catchUp brings the catalog up to date.
	catchUp func(context.Context, catalogsync.Mode) error
	// bundle answers requests for a debug bundle.
	bundle *bundle.Source

	// certificates remembers the client certificates in use that expire soon.
	certificates diagnose.Certificates

	// partialSurveys is surveys for the requests that select some keyspaces.
	partialSurveys partialSurveys
	// wholeChecks limits the rate of the surveys that /readyz?whole causes.
	wholeChecks wholeChecks

	// ctx is cancelled when the server closes. goroutines counts those for which Close waits.
	ctx        context.Context
	cancel     context.CancelCauseFunc
	goroutines sync.WaitGroup
	mu         struct {
		sync.Mutex
		closed bool
		conns  map[*clientConn]struct{}
	}
}

// newServer returns a Server that is not connected to a node yet. The caller sets the fields that
// come from the node, and then calls publish.
func newServer(host frontedHost, cfg Config, l limits) *Server {
	s := &Server{host: host, cfg: cfg, limits: l, metrics: newMetrics(cfg.Registerer)}
	s.parts.Store(&parts{starting: cfg.AwaitsParts, handlers: map[*ops.Op]handler{}})
	s.limits.leaderWait = cmp.Or(cfg.LeaderWait, l.leaderWait)
	s.ctx, s.cancel = context.WithCancelCause(context.Background())
	s.mu.conns = make(map[*clientConn]struct{})
	s.exports = fair.NewGate(l.exports)
	s.exportTurns = fair.NewGate(l.exportTurns)
	s.uploads, s.downloads = fair.NewGate(bodyBytes), fair.NewGate(bodyBytes)
	s.startedAt = time.Now()
	s.pool = pool{work: make(chan task), done: s.ctx.Done(), max: int64(l.workers)}
	s.identity = sync.OnceValue(func() protocol.Welcome {
		status := host.Status()
		return protocol.Welcome{
			Node:      status.Node,
			Cluster:   status.Cluster,
			ClusterID: status.ClusterID,
			Run:       rand.Uint64(),
		}
	})
	return s
}

// publish makes the HTTP handler, and registers the metrics that read the node. A scrape may come
// at once, so all that a report reads must be set by now.
func (s *Server) publish() {
	s.handler = s.routes()
	registerer := s.cfg.Registerer
	if registerer == nil {
		return
	}
	if s.cfg.figures != nil {
		registerer.MustRegister(keyspaceCollector{figures: s.cfg.figures, findings: s.partFindings, guard: s.guard})
	}
	if s.cfg.Audit != nil {
		registerer.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "flotilla_audit_lost_total",
			Help: "Events that got no line in the audit log, because of a flood or of its disk. Only with --audit-log.",
		}, func() float64 { return float64(s.cfg.Audit.Lost()) }))
	}
	registerer.MustRegister(&findingsGauge{find: s.findingsToCount, spawn: s.spawn, guard: s.guard})
}

// spawn runs f in a goroutine for which Close waits. It reports false if the server has closed.
func (s *Server) spawn(f func()) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		return false
	}
	s.goroutines.Go(f)
	return true
}

// Close refuses new work, closes the native connections with protocol.CloseShutdown, and cancels
// the requests in progress. It then waits for all of the server's goroutines, and returns ctx's
// error if ctx ends first. It is idempotent.
func (s *Server) Close(ctx context.Context) error {
	s.mu.Lock()
	s.mu.closed = true
	conns := s.mu.conns
	s.mu.conns = make(map[*clientConn]struct{})
	s.mu.Unlock()
	s.cancel(errClosed)
	for c := range conns {
		c.close(&closeReason{code: protocol.CloseShutdown, text: "node is stopping"})
	}

	joined := make(chan struct{})
	go func() {
		s.goroutines.Wait()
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
