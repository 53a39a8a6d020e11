package server

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"flotilla/client/protocol"
	"flotilla/internal/util/latency"
	"flotilla/raft/wire"
)

// metrics count what clients do.
type metrics struct {
	conns    prometheus.Gauge
	requests *prometheus.CounterVec
	ok       prometheus.Counter
	// reads and writes time the requests that reached a group, whatever their outcome.
	reads, writes prometheus.Observer
	// refusals counts by the names of protocol.Refusals.
	refusals *prometheus.CounterVec
	// written has the successful writes, for the status.
	written *latency.Recent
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
	m.written = new(latency.Recent)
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

// read times a read that ends now.
func (m *metrics) read(began time.Time) { m.reads.Observe(time.Since(began).Seconds()) }

// Wrote counts a write that has just been answered, in the status's traffic and the request times.
// Other front ends of this node call it too.
func (s *Server) Wrote(began time.Time, err error) {
	took := time.Since(began)
	s.metrics.writes.Observe(took.Seconds())
	if err == nil {
		s.metrics.written.Observe(began.Add(took), took)
	}
}

// Read counts a read that another front end of this node has answered, in the request times.
func (s *Server) Read(took time.Duration) { s.metrics.reads.Observe(took.Seconds()) }

// Refused counts something that another front end of this node has refused. limit is a name of
// protocol.Refusals.ByLimit.
func (s *Server) Refused(limit string) { s.metrics.refusals.WithLabelValues(limit).Inc() }

// request counts one request; e is nil if it was answered.
func (m *metrics) request(e *wire.Error) {
	if e == nil {
		m.ok.Inc()
		return
	}
	m.requests.WithLabelValues(protocol.ProblemOf(e).Code).Inc()
}
