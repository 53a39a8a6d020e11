package server

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"flotilla/client/protocol"
	"flotilla/internal/util/latency"
	"flotilla/raft/wire"
)

// metrics holds the Prometheus metrics of client connections and requests.
//
// This package is the node's native front end, that is, the server for flotilla's own clients.
// Other front ends of the node, such as the server of etcd's API, add to the same metrics through
// the methods Server.Wrote, Server.Read and Server.Refused.
type metrics struct {
	conns    prometheus.Gauge
	requests *prometheus.CounterVec
	// ok is the counter in requests for the outcome "ok". Keeping it saves a look-up for each
	// request.
	ok prometheus.Counter
	// reads and writes record the durations of the requests that reached a group, whatever their
	// outcome.
	reads, writes prometheus.Observer
	// refusals counts what each limit has refused. Its labels are the names that
	// protocol.Refusals.ByLimit gives to the limits.
	refusals *prometheus.CounterVec
	// recentWrites records the durations of recent successful writes, which the node's status
	// shows.
	recentWrites *latency.Recent
}

func newMetrics(r prometheus.Registerer) metrics {
	m := metrics{
		conns: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "flotilla_client_connections", Help: "Native client connections.",
		}),
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "flotilla_client_requests_total",
			Help: "Client requests by outcome: ok, or the code of the error.",
		}, []string{"outcome"}),
	}
	m.ok = m.requests.WithLabelValues("ok")
	// Create the counter of each outcome now, so that it is exported as 0 before its first use. The
	// same is done below for each limit.
	for _, code := range wire.Codes() {
		m.requests.WithLabelValues(protocol.ProblemOf(&wire.Error{Code: code}).Code)
	}

	times := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:    "flotilla_client_request_seconds",
		Help:    "Time per read or write of a client, with any wait for a leader.",
		Buckets: prometheus.ExponentialBuckets(latency.Bound(0).Seconds(), 2, latency.Buckets),
	}, []string{"kind"})
	m.reads = times.WithLabelValues("read")
	m.writes = times.WithLabelValues("write")
	m.recentWrites = new(latency.Recent)
	m.refusals = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "flotilla_client_refusals_total",
		Help: "Requests, watches and connections at the etcd port that a limit has refused.",
	}, []string{"limit"})
	for limit := range new(protocol.Refusals).ByLimit() {
		m.refusals.WithLabelValues(limit)
	}
	if r != nil {
		r.MustRegister(m.conns, m.requests, m.refusals, times)
	}
	return m
}

// observeRead records the duration of a read that started at began and ends now.
func (m *metrics) observeRead(began time.Time) { m.reads.Observe(time.Since(began).Seconds()) }

// Wrote records a write that started at began and has just been answered, with the error err. Every
// write counts in the histogram of request durations, and a successful one also in the node's
// status. Other front ends of this node call Wrote too.
func (s *Server) Wrote(began time.Time, err error) {
	took := time.Since(began)
	s.metrics.writes.Observe(took.Seconds())
	if err == nil {
		s.metrics.recentWrites.Observe(began.Add(took), took)
	}
}

// Read records the duration of a read that another front end of this node has answered.
func (s *Server) Read(took time.Duration) { s.metrics.reads.Observe(took.Seconds()) }

// Refused counts a request, watch or connection that another front end of this node has refused.
// limit is one of the names from protocol.Refusals.ByLimit.
func (s *Server) Refused(limit string) { s.metrics.refusals.WithLabelValues(limit).Inc() }

// countRequest counts one request by its outcome. e is nil if the request succeeded.
func (m *metrics) countRequest(e *wire.Error) {
	if e == nil {
		m.ok.Inc()
		return
	}
	m.requests.WithLabelValues(protocol.ProblemOf(e).Code).Inc()
}
