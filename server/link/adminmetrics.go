package link

import (
	"cmp"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"flotilla/client/protocol"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/util/guard"
)

// labelledLinks bounds how many keyspaces get a series of their own in one scrape, for their lag
// and for each problem.
const labelledLinks = 100

var (
	linksDesc = prometheus.NewDesc("flotilla_links",
		"Keyspaces led here that have a source, by the state of their link. Only while there is one.",
		[]string{"state"}, nil)
	problemsDesc = prometheus.NewDesc("flotilla_link_problems",
		"Keyspaces led here whose link has a problem, by the code of its finding. Only while one has a source.",
		[]string{"problem"}, nil)
	problemDesc = prometheus.NewDesc("flotilla_keyspace_link_problem",
		"1 for each problem of the link of a keyspace led here, for up to a hundred keyspaces with that problem.",
		[]string{"keyspace", "problem"}, nil)
	lagDesc = prometheus.NewDesc("flotilla_keyspace_link_lag_seconds",
		"Age of the oldest change of its source that a keyspace may lack, for the hundred led here that are most behind.",
		[]string{"keyspace"}, nil)
)

// Describe implements prometheus.Collector.
func (Admin) Describe(ch chan<- *prometheus.Desc) {
	ch <- linksDesc
	ch <- problemsDesc
	ch <- problemDesc
	ch <- lagDesc
}

// Collect implements prometheus.Collector.
func (a Admin) Collect(ch chan<- prometheus.Metric) {
	defer a.Keyspaces.Guard().Recover(guard.NoGroup, "the metrics", nil)
	collect(ch, a.ledLinks())
}

// problemCodes returns the codes of l's problems, each once.
func problemCodes(l *protocol.KeyspaceLink) (codes []string) {
	for _, p := range l.Problems {
		codes = append(codes, p.Code)
	}
	return slices.Compact(slices.Sorted(slices.Values(codes)))
}

// collect sends the metrics of the links that this node leads: their counts by state and by
// problem, and the lags of those that are most behind.
func collect(ch chan<- prometheus.Metric, led []protocol.KeyspaceStatus) {
	if len(led) == 0 {
		return
	}
	byState := map[string]float64{}
	byProblem := map[string]float64{}
	var replaying []protocol.KeyspaceStatus
	for _, k := range led {
		byState[k.Link.State]++
		for _, code := range problemCodes(k.Link) {
			byProblem[code]++
			if byProblem[code] <= labelledLinks {
				ch <- prometheus.MustNewConstMetric(problemDesc, prometheus.GaugeValue, 1, k.Name, code)
			}
		}
		if k.Link.State == linkwire.Following.String() || k.Link.State == linkwire.Switching.String() {
			replaying = append(replaying, k)
		}
	}

	// Send a series for every state and every kind of problem, even if its count is 0.
	for state := linkwire.Copying; state <= linkwire.Diverged; state++ {
		ch <- prometheus.MustNewConstMetric(linksDesc, prometheus.GaugeValue, byState[state.String()], state.String())
	}
	for _, p := range problemKinds {
		ch <- prometheus.MustNewConstMetric(problemsDesc, prometheus.GaugeValue, byProblem[p.Code], p.Code)
	}

	slices.SortStableFunc(replaying, func(a, b protocol.KeyspaceStatus) int {
		return cmp.Compare(b.Link.LagMS, a.Link.LagMS)
	})
	for _, k := range replaying[:min(len(replaying), labelledLinks)] {
		ch <- prometheus.MustNewConstMetric(lagDesc, prometheus.GaugeValue, float64(k.Link.LagMS)/1000, k.Name)
	}
}
