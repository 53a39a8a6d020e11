package etcd

import (
	"context"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/util/latency"
	"flotilla/raft/wire"
)

// scrapeMemory is an estimate of the bytes that one response of /metrics takes while it is built
// and compressed.
const scrapeMemory = 2 << 20

// metrics serves /metrics. It reports on the client's keyspace under the names of etcd's metrics,
// so that alerts and dashboards made for etcd work. It wakes no sleeping group.
// docs/reference/keyspaces.md lists the names.
//
// A scrape is handled as a call, like any request of etcd's API. It finds its keyspace, and counts
// against that keyspace's limits on requests, memory and CPU. The values come from three places: a
// replica of the keyspace (addReplica), this node (addNode), and the counters of the clients' calls
// (addTraffic). They are gathered anew for each scrape, in a list of type series.
func (s *Server) metrics(w http.ResponseWriter, r *http.Request) {
	c := s.httpCall(r)
	// A client can ask that its call fail if there is no leader. Ignore that for a scrape.
	c.needsLeader = false
	if err := c.serveMetrics(w, r); err != nil {
		// Put the refusal into the audit log, unless the call is there already.
		if !c.audited {
			c.auditRefusal(scrapeAction, err)
		}
		c.logRefusal(err)
		writeStatus(w, statusOf(err))
	}
}

func (c *call) serveMetrics(w http.ResponseWriter, r *http.Request) (err error) {
	// Find the keyspace and the caller, by a password or else as for any other call.
	if name, password, given := r.BasicAuth(); given {
		c.keyspace, err = c.chooseByPassword(name, password)
	} else {
		c.keyspace, err = c.choose()
	}
	if err != nil {
		return err
	}
	// Count the scrape among the requests in progress of its connection and its keyspace.
	if !c.requests().take(1) {
		return rpctypes.ErrGRPCRequestTooManyRequests
	}
	defer c.requests().add(-1)

	c.memory = c.keyspace.tenant.Memory.Reservation()
	defer c.memory.Close()
	defer c.releaseResponse()
	// A client without a certificate must have logged in as a user of the keyspace, if the keyspace
	// has users and roles (Auth) on. As in etcd, a client with a certificate needs no login.
	if c.conn.isAnonymous() {
		if _, err := c.permit(mvccwire.NeedUser, nil, nil); err != nil {
			return err
		}
	}

	// The caller has passed the checks. Go on with a nil caller, which has all rights, so that the
	// values can be read whatever rights the real caller has.
	c.caller = nil
	var all series
	c.addReplica(&all)
	if err := c.awaitMemory(scrapeMemory); err != nil {
		return err
	}

	// The lane is the queue in which the keyspace's large reads (lists) wait for their share of the
	// CPUs. Wait there too, so that a tenant which scrapes in a loop gets no more CPU time than one
	// which lists.
	lane := &c.keyspace.tenant.Share.StaleLists
	if err := lane.Enter(c.ctx, 1); err != nil {
		return err
	}
	defer lane.Leave(1)

	c.addNode(&all)
	c.addTraffic(&all)
	registry := prometheus.NewRegistry()
	registry.MustRegister(all)
	promhttp.HandlerFor(registry, promhttp.HandlerOpts{}).ServeHTTP(w, r)
	return nil
}

// addReplica adds the metrics that come from a replica: the local one, or else one on another node.
// If no replica answers soon, it reports that the keyspace has no leader, and leaves out the other
// metrics. It returns no error, because alerts need the scrape most when the keyspace is down.
func (c *call) addReplica(all *series) {
	ctx, cancel := context.WithTimeout(c.ctx, c.server.cfg.leaderWait())
	defer cancel()
	position, err := c.keyspace.group.Position(ctx)
	all.gauge("etcd_server_has_leader", "Whether this node knows a leader of the keyspace.",
		oneIf(position.Leader != wire.NoNode))
	all.gauge("etcd_server_is_leader", "Whether this node leads the keyspace.",
		oneIf(position.Leader == c.server.host.NodeID()))
	if err != nil {
		return
	}

	all.counter("etcd_server_leader_changes_seen_total", "The keyspace's term, which rises with each election.",
		float64(position.Term))
	all.gauge("etcd_server_proposals_committed_total", "The last committed index of the keyspace's log.",
		float64(position.Commit))
	all.gauge("etcd_server_proposals_applied_total", "The last applied index of the keyspace's log.",
		float64(position.Applied))
	// diagnostic is a copy of the call with the short timeout. As a diagnostic call, it accepts
	// even the state of a replica that is cut off from its group.
	diagnostic := c.withContext(ctx)
	diagnostic.isDiagnostic = true
	defer diagnostic.releaseResponse()

	summary, err := diagnostic.summary(staleRead)
	if err != nil {
		return
	}

	all.gauge("etcd_mvcc_db_total_size_in_bytes", "The size of the keyspace, as its quota counts it.",
		float64(summary.Size))
	all.gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "The same: a keyspace needs no defragmentation.",
		float64(summary.Size))
	all.gauge("etcd_server_quota_backend_bytes", "The keyspace's quota.", float64(summary.Quota))
	all.gauge("etcd_debugging_mvcc_keys_total", "Keys that exist.", float64(summary.Keys))
	all.gauge("etcd_debugging_mvcc_current_revision", "The keyspace's revision.", float64(summary.Revision))
	all.gauge("etcd_debugging_mvcc_compact_revision", "The revision of the last compaction.",
		float64(summary.Compacted))
}

// addNode adds the metrics that describe this node, and the keyspace's use of it.
func (c *call) addNode(all *series) {
	s, k := c.server, c.keyspace
	all.gauge("etcd_server_id", "This node's id, in hexadecimal.",
		1, "server_id", strconv.FormatUint(uint64(s.host.NodeID()), 16))
	all.gauge("etcd_server_version", "The release of etcd whose API is served.", 1, "server_version", serverVersion)
	all.gauge("etcd_cluster_version", "The release of etcd whose API is served.",
		1, "cluster_version", strings.TrimSuffix(clusterVersion, ".0"))
	all.gauge("etcd_server_is_learner", "Always 0, because every node takes every request.", 0)
	all.gauge("etcd_debugging_mvcc_watcher_total", "The keyspace's watches at this node.",
		float64(s.node.Watches(k.id)))
	all.gauge(
		"process_resident_memory_bytes",
		"What the keyspace's connections, requests and watches hold at this node.",
		float64(k.tenant.Memory.Used()),
	)
	all.histogram(
		"etcd_disk_wal_fsync_duration_seconds",
		"Time per durable write of this node's log, which all its keyspaces share.",
		s.host.Stats().Engine.CommitTimes,
	)
}

// addTraffic adds the metrics of the calls that the keyspace's clients have made at this node.
//
// Once a method has been called, it gets a counter for every status code, even those that are 0. If
// a counter appeared only with its first error, Prometheus's rate() would miss that error.
func (c *call) addTraffic(all *series) {
	t, total := &c.keyspace.traffic, c.keyspace.tenant.Meter.Total()
	all.counter("etcd_network_client_grpc_received_bytes_total", "Bytes of messages from clients.",
		float64(total.ReceivedBytes))
	all.counter("etcd_network_client_grpc_sent_bytes_total", "Bytes of messages to clients.", float64(total.SentBytes))
	all.gauge("etcd_server_proposals_pending", "Writes of clients that are under way.", float64(t.proposing.Load()))
	all.counter("etcd_server_proposals_failed_total", "Writes of clients that the keyspace has not answered.",
		float64(t.failed.Load()))
	for _, m := range c.server.methods {
		known, called := t.methods.Load(m)
		// Leave out a method that was never called, unless its client sends a stream. etcd's
		// dashboard shows the number of watch and lease streams, even if it is 0.
		if !called && !m.clientStreams {
			continue
		} else if !called {
			known = new(methodCounts)
		}

		counts := known.(*methodCounts)
		service, name, _ := strings.Cut(m.name[1:], "/")
		labels := []string{"grpc_service", service, "grpc_method", name, "grpc_type", m.grpcType()}
		// Read handled before started, so that started minus handled is never negative.
		for code := range counts.handled {
			withCode := append(slices.Clip(labels), "grpc_code", codes.Code(code).String())
			all.counter("grpc_server_handled_total", "Calls that have ended.",
				float64(counts.handled[code].Load()), withCode...)
		}

		all.counter("grpc_server_started_total", "Calls that have begun.", float64(counts.started.Load()), labels...)
		if !m.isLongLived() { // a call such as Lock waits by design, and would distort the times
			all.histogram("grpc_server_handling_seconds", "Time per call.", counts.took.Counts(), labels...)
		}
	}
}

func (m *method) grpcType() string {
	switch {
	case m.clientStreams:
		return "bidi_stream"
	case m.stream != nil:
		return "server_stream"
	}
	return "unary"
}

func oneIf(b bool) float64 {
	if b {
		return 1
	}
	return 0
}

// series are the values of one scrape. In gauge, counter and histogram, the labels argument
// alternates between a label's name and its value.
type series []prometheus.Metric

func (s *series) gauge(name, help string, value float64, labels ...string) {
	*s = append(*s, prometheus.MustNewConstMetric(describe(name, help, labels), prometheus.GaugeValue, value))
}

func (s *series) counter(name, help string, value float64, labels ...string) {
	*s = append(*s, prometheus.MustNewConstMetric(describe(name, help, labels), prometheus.CounterValue, value))
}

func (s *series) histogram(name, help string, c latency.Counts, labels ...string) {
	*s = append(*s, prometheus.MustNewConstHistogram(describe(name, help, labels), c.Total, c.Seconds, c.BySeconds()))
}

func describe(name, help string, labels []string) *prometheus.Desc {
	named := prometheus.Labels{}
	for pair := range slices.Chunk(labels, 2) {
		named[pair[0]] = pair[1]
	}
	return prometheus.NewDesc(name, help, nil, named)
}

// Describe implements prometheus.Collector. It sends nothing, which makes the registry accept any
// metrics from Collect.
func (series) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (s series) Collect(ch chan<- prometheus.Metric) {
	for _, m := range s {
		ch <- m
	}
}
