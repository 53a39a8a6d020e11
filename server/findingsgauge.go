package server

import (
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/util/guard"
)

const (
	// recountAfter is the least time between two counts of the findings, however often the node is
	// scraped. A node that is not scraped counts nothing.
	recountAfter = 30 * time.Second
	// countWait is how long a scrape waits for a count. A peer that does not answer holds a count
	// up for longer, and must not make the scrape time out.
	countWait = 500 * time.Millisecond
	// countExpiry is the age from which a count is reported as out of date.
	countExpiry = 2 * time.Minute
	// surveyors is how many nodes survey the cluster for their gauge. If all did, the cost would
	// grow with the square of the number of nodes.
	surveyors = 3
)

// findingLabels are the labels of one series of the gauge.
type findingLabels struct{ code, level string }

var (
	findingsDesc = prometheus.NewDesc("flotilla_findings",
		"Findings of the status, counted at most every 30 s. "+
			"The first three nodes in reach count the cluster's, and others their own.",
		[]string{"code", "level"}, nil)
	// notCounted is the series that is 1 while the other series are out of date.
	notCounted = findingLabels{"not_counted", protocol.LevelWarning}
)

// otherCode stands for every code that this version does not declare, so that neither a newer node
// nor a program that embeds flotilla can add series.
const otherCode = "other"

// findingsGauge exports the number of findings by code and level, so that one alert rule covers
// all that the status reports. A scrape starts a count in the background if one is due. At most
// one count runs at a time.
type findingsGauge struct {
	// find returns the findings. It may take long.
	find func() []protocol.Finding
	// spawn runs a function in a new goroutine, and reports false if the server has closed.
	spawn func(func()) bool
	guard *guard.Guard

	mu sync.Mutex
	// counting is closed when the running count ends, and is nil while none runs. began is the
	// start of the latest count.
	counting chan struct{}
	began    time.Time
	// counts is the latest result, which is replaced and never changed. countedAt is its time.
	counts    map[findingLabels]int
	countedAt time.Time
}

// Describe implements prometheus.Collector.
func (*findingsGauge) Describe(ch chan<- *prometheus.Desc) { ch <- findingsDesc }

// Collect implements prometheus.Collector. It also exports counts that are out of date, so that
// their alerts do not end.
func (g *findingsGauge) Collect(ch chan<- prometheus.Metric) {
	if done := g.startCountIfDue(); done != nil {
		select {
		case <-done:
		case <-time.After(countWait):
		}
	}

	send := func(labels findingLabels, n int) {
		ch <- prometheus.MustNewConstMetric(findingsDesc, prometheus.GaugeValue, float64(n), labels.code, labels.level)
	}
	counts, isCurrent := g.latest()
	for labels, n := range counts {
		send(labels, n)
	}
	if isCurrent {
		send(notCounted, 0)
	} else {
		send(notCounted, 1)
	}
}

func (g *findingsGauge) latest() (counts map[findingLabels]int, isCurrent bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.counts, g.counts != nil && time.Since(g.countedAt) < countExpiry
}

// startCountIfDue returns a channel that is closed when the new count ends, or nil if it has
// started none.
func (g *findingsGauge) startCountIfDue() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.counting != nil || time.Since(g.began) < recountAfter {
		return nil
	}
	if !g.spawn(g.count) {
		return nil
	}
	g.counting = make(chan struct{})
	g.began = time.Now()
	return g.counting
}

// count replaces g.counts. After a panic it leaves them to expire.
func (g *findingsGauge) count() {
	var counts map[findingLabels]int
	g.guard.Try(guard.NoGroup, "the count of findings", func() { counts = countFindings(g.find()) })

	g.mu.Lock()
	defer g.mu.Unlock()
	if counts != nil {
		g.counts, g.countedAt = counts, time.Now()
	}
	close(g.counting)
	g.counting = nil
}

// countFindings counts found by code and level. Every declared kind is there, if only with 0.
func countFindings(found []protocol.Finding) map[findingLabels]int {
	counts := map[findingLabels]int{}
	for _, kind := range findings.Table {
		counts[findingLabels{kind.Code, kind.Level}] = 0
		counts[findingLabels{kind.Code, kind.FaultIf(true).Level}] = 0
	}
	for _, f := range found {
		counts[labelsOf(f)]++
	}
	return counts
}

// labelsOf returns the series that counts f. An unknown level counts as a warning, as it does for
// the verdict.
func labelsOf(f protocol.Finding) findingLabels {
	labels := findingLabels{otherCode, protocol.LevelWarning}
	if findings.IsDeclared(f.Code) {
		labels.code = f.Code
	}
	if f.Level == protocol.LevelOutage || f.Level == protocol.LevelFault {
		labels.level = f.Level
	}
	return labels
}

// findingsToCount returns the findings of the whole cluster at a surveyor, and the node's own
// elsewhere. Unlike Server.survey it asks only once, because an alert rule waits out what is
// transient.
func (s *Server) findingsToCount() []protocol.Finding {
	own := s.report()
	if isSurveyor(own) {
		return s.collect(s.ctx, own).Findings
	}
	return own.Findings
}

// isSurveyor reports whether the node with this report has one of the lowest ids among the nodes
// that it reaches. That needs no leader, and gives each side of a partition its surveyors.
func isSurveyor(own *protocol.Status) bool {
	ahead := slices.DeleteFunc(slices.Clone(own.Nodes), func(n protocol.NodeStatus) bool {
		return !n.Reached || n.ID >= own.Node
	})
	return len(ahead) < surveyors
}
