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
type keyspaceCollector func() []protocol.KeyspaceStatus

var keyspaceDescs []*prometheus.Desc

func keyspaceDesc(name, help string, labels ...string) *prometheus.Desc {
	d := prometheus.NewDesc("flotilla_"+name, help, labels, nil)
	keyspaceDescs = append(keyspaceDescs, d)
	return d
}

var (
	descKeyspaces  = keyspaceDesc("keyspaces", "Keyspaces of the cluster.")
	descAllSize    = keyspaceDesc("keyspaces_size_bytes", "Size of all keyspaces with a replica here.")
	descAllWrites  = keyspaceDesc("keyspaces_writes_per_second", "New revisions of all keyspaces with a replica here, over ten seconds.")
	descAllWatches = keyspaceDesc("keyspaces_watches", "Watches that clients have open at this node.")
	descAlarms     = keyspaceDesc("keyspaces_alarms", "Keyspaces with a replica here that have raised NOSPACE.")
	descFullest    = keyspaceDesc("keyspaces_fullest_ratio", "The highest share of its quota that any keyspace with a replica here uses.")
	descSize       = keyspaceDesc("keyspace_size_bytes", "Size of one of the busiest keyspaces.", "keyspace")
	descQuota      = keyspaceDesc("keyspace_quota_bytes", "Quota of one of the busiest keyspaces.", "keyspace")
	descKeys       = keyspaceDesc("keyspace_keys", "Keys in one of the busiest keyspaces.", "keyspace")
	descRevision   = keyspaceDesc("keyspace_revision", "Revision of one of the busiest keyspaces.", "keyspace")
	descWrites     = keyspaceDesc("keyspace_writes_per_second", "New revisions of one of the busiest keyspaces, over ten seconds.", "keyspace")
	descWatches    = keyspaceDesc("keyspace_watches", "Watches open at this node on one of the busiest keyspaces.", "keyspace")
)

// Describe implements prometheus.Collector.
func (keyspaceCollector) Describe(ch chan<- *prometheus.Desc) {
	for _, d := range keyspaceDescs {
		ch <- d
	}
}

// Collect implements prometheus.Collector.
func (figures keyspaceCollector) Collect(ch chan<- prometheus.Metric) {
	list := figures()
	if len(list) == 0 {
		return
	}
	gauge := func(d *prometheus.Desc, value float64, labels ...string) {
		ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, value, labels...)
	}
	totals, fullest := survey.Totals(list), 0.0
	for _, k := range list {
		fullest = max(fullest, survey.QuotaUsed(k))
	}
	gauge(descKeyspaces, float64(totals.Count))
	gauge(descAllSize, float64(totals.SizeBytes))
	gauge(descAllWrites, totals.WritesPerSecond)
	gauge(descAllWatches, float64(totals.Watches))
	gauge(descAlarms, float64(totals.Alarms))
	gauge(descFullest, fullest)
	for _, k := range survey.Busiest(list, labelledKeyspaces) {
		gauge(descWatches, float64(k.Watches), k.Name)
		if k.Measured {
			gauge(descSize, float64(k.SizeBytes), k.Name)
			gauge(descQuota, float64(k.QuotaBytes), k.Name)
			gauge(descKeys, float64(k.Keys), k.Name)
			gauge(descRevision, float64(k.Revision), k.Name)
			gauge(descWrites, k.WritesPerSecond, k.Name)
		}
	}
}
