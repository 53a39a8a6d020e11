package server

import (
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"flotilla/client/protocol"
	"flotilla/raft/wire"
	"flotilla/server/survey"
)

// labelledKeyspaces bounds the keyspaces that have series of their own in one scrape.
const labelledKeyspaces = 100

// forVersion returns a copy of st without the fields that a client of version v cannot decode.
func forVersion(st protocol.Status, v protocol.Version) *protocol.Status {
	if v < protocol.VersionKeyspaces {
		st.Keyspaces, st.KeyspaceTotals = nil, protocol.KeyspaceTotals{}
	}
	if v < protocol.VersionAccess {
		st.Nodes = slices.Clone(st.Nodes)
		for i := range st.Nodes {
			st.Nodes[i].Zone = ""
		}
	}
	return &st
}

// chooseKeyspaces applies the parameters of /v1/status to a list, which it does not change.
func chooseKeyspaces(list []protocol.KeyspaceStatus, query url.Values) ([]protocol.KeyspaceStatus, *wire.Error) {
	if part := query.Get("name"); part != "" {
		list = slices.DeleteFunc(slices.Clone(list), func(k protocol.KeyspaceStatus) bool { return !strings.Contains(k.Name, part) })
	}
	if !query.Has("keyspaces") {
		return list, nil
	}
	limit, err := strconv.ParseUint(query.Get("keyspaces"), 10, 31)
	if err != nil {
		return nil, badRequest("keyspaces is the number of keyspaces to list")
	}
	list = survey.TroubledFirst(list, len(list))
	// An exact match comes first, or team-1 could not be found among team-10 to team-199.
	if i := slices.IndexFunc(list, func(k protocol.KeyspaceStatus) bool { return k.Name == query.Get("name") }); i > 0 {
		list = slices.Concat(list[i:i+1], list[:i], list[i+1:])
	}
	return list[:min(len(list), int(limit))], nil
}

// keyspaceCollector turns Config.Keyspaces into metrics. A cluster without keyspaces has none of them.
type keyspaceCollector struct {
	figures  func() []protocol.KeyspaceStatus
	findings func() []protocol.Finding // may be nil
}

// Describe implements prometheus.Collector.
func (keyspaceCollector) Describe(ch chan<- *prometheus.Desc) {
	example := func() []protocol.KeyspaceStatus { return []protocol.KeyspaceStatus{{Measured: true}} } // has every metric
	prometheus.DescribeByCollect(keyspaceCollector{figures: example}, ch)
}

// Collect implements prometheus.Collector.
func (c keyspaceCollector) Collect(ch chan<- prometheus.Metric) {
	list := c.figures()
	if len(list) == 0 {
		return
	}
	gauge := func(name, help string, value float64, keyspace ...string) {
		var labels []string
		if len(keyspace) > 0 {
			labels = []string{"keyspace"}
		}
		d := prometheus.NewDesc("flotilla_"+name, help, labels, nil)
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, value, keyspace...)
	}
	totals, fullest := survey.Totals(list), 0.0
	for _, k := range list {
		fullest = max(fullest, survey.QuotaUsed(k))
	}
	gauge("keyspaces", "Keyspaces of the cluster.", float64(totals.Count))
	gauge("keyspaces_size_bytes", "Size of all keyspaces with a replica here.", float64(totals.SizeBytes))
	gauge("keyspaces_writes_per_second", "New revisions of all keyspaces with a replica here, over ten seconds.", totals.WritesPerSecond)
	gauge("keyspaces_watches", "Watches that clients have open at this node.", float64(totals.Watches))
	gauge("keyspaces_alarms", "Keyspaces with a replica here that have raised NOSPACE.", float64(totals.Alarms))
	gauge("keyspaces_fullest_ratio", "The highest share of its quota that any keyspace with a replica here uses.", fullest)
	refused := 0.0
	if c.findings != nil && slices.ContainsFunc(c.findings(), func(f protocol.Finding) bool { return f.Code == "growth_refused" }) {
		refused = 1
	}
	gauge("keyspaces_growth_refused", "1 while some keyspace takes no puts because disks are nearly full.", refused)
	for _, k := range survey.Busiest(list, labelledKeyspaces) {
		gauge("keyspace_watches", "Watches open at this node on one of the busiest keyspaces.", float64(k.Watches), k.Name)
		if k.Measured {
			gauge("keyspace_size_bytes", "Size of one of the busiest keyspaces.", float64(k.SizeBytes), k.Name)
			gauge("keyspace_quota_bytes", "Quota of one of the busiest keyspaces.", float64(k.QuotaBytes), k.Name)
			gauge("keyspace_keys", "Keys in one of the busiest keyspaces.", float64(k.Keys), k.Name)
			gauge("keyspace_revision", "Revision of one of the busiest keyspaces.", float64(k.Revision), k.Name)
			gauge("keyspace_writes_per_second", "New revisions of one of the busiest keyspaces, over ten seconds.", k.WritesPerSecond, k.Name)
		}
	}
}
