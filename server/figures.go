package server

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/causes"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/selection"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
)

// This file prepares the statistics of keyspaces, their "figures", for three consumers: clients of
// the protocol (showKeyspace), the HTTP path /v1/status (chooseKeyspaces), and Prometheus
// (keyspaceCollector). All three start from lists that other requests may share, so a list is
// cloned before it is changed.

// labelledKeyspaces is the most keyspaces that get metrics labelled with their name in one scrape.
const labelledKeyspaces = 100

// httpStatus is the answer to /v1/status. The request's parameters may shorten the lists in Status.
// The other fields give what a client can work out only from the complete lists.
type httpStatus struct {
	protocol.Status
	// Overview groups the findings by their causes. It is nil without the parameter ?causes.
	*causes.Overview
	// Matches is the number of keyspaces whose names match the parameter ?name.
	Matches int `json:"keyspaces_matched,omitzero"`
	// GroupNames maps each group in Status.Groups that is a keyspace to the keyspace's name.
	GroupNames map[wire.GroupID]string `json:"group_names,omitzero"`
}

// groupNamesIn returns the value of httpStatus.GroupNames for st, or nil if no group in st.Groups
// is a keyspace.
func groupNamesIn(st *protocol.Status) (names map[wire.GroupID]string) {
	listed := map[wire.GroupID]bool{}
	for i := range st.Groups {
		listed[st.Groups[i].ID] = true
	}
	for i := range st.Keyspaces {
		if k := &st.Keyspaces[i]; listed[k.Group] {
			if names == nil {
				names = map[wire.GroupID]string{}
			}
			names[k.Group] = k.Name
		}
	}
	return names
}

// chooseKeyspaces applies the parameters of /v1/status to a list, which it does not change. It
// filters by ?name, orders by ?sort, skips ?offset entries and keeps as many as ?keyspaces says.
// With ?keyspaces but without ?sort, the keyspaces that need attention come first. matches is how
// many passed the filter, and 0 without ?name.
func chooseKeyspaces(
	list []protocol.KeyspaceStatus,
	query url.Values,
) (_ []protocol.KeyspaceStatus, matches int, _ *wire.Error) {
	if part := query.Get("name"); part != "" {
		list = slices.DeleteFunc(slices.Clone(list), func(k protocol.KeyspaceStatus) bool {
			return !strings.Contains(k.Name, part)
		})
		matches = len(list)
	}

	limit, err := strconv.ParseUint(query.Get("keyspaces"), 10, 31)
	if !query.Has("keyspaces") {
		limit = uint64(len(list))
	} else if err != nil {
		return nil, 0, badRequest("keyspaces is the number of keyspaces to list")
	}

	offset, err := strconv.ParseUint(cmp.Or(query.Get("offset"), "0"), 10, 31)
	if err != nil {
		return nil, 0, badRequest("offset is the number of keyspaces to skip")
	}

	switch order := query.Get("sort"); {
	case order != "":
		list, err = survey.Sorted(list, order)
		if err != nil {
			return nil, 0, badRequest(err.Error())
		}
	case query.Has("keyspaces"):
		list = survey.TroubledFirst(list, len(list))
		// An exact match comes first, or team-1 could not be found among team-10 to team-199.
		i := slices.IndexFunc(list, func(k protocol.KeyspaceStatus) bool {
			return k.Name == query.Get("name")
		})
		if i > 0 {
			list = slices.Concat(list[i:i+1], list[:i], list[i+1:])
		}
	}
	list = list[min(len(list), int(offset)):]
	return list[:min(len(list), int(limit))], matches, nil
}

// narrowToKeyspace returns st with only the keyspace of this name and its group. Both lists are
// empty if there is no such keyspace. It also fills in the keyspace's History, its recent
// statistics.
func (s *Server) narrowToKeyspace(ctx context.Context, st protocol.Status, name string) protocol.Status {
	i := slices.IndexFunc(st.Keyspaces, func(k protocol.KeyspaceStatus) bool {
		return k.Name == name
	})
	all, groups := st.Keyspaces, st.Groups
	st.Keyspaces, st.Groups = nil, []protocol.GroupStatus{}
	st.Paths = nil
	if i < 0 {
		return st
	}

	k := all[i]
	if s.hasKeyspaces() {
		ctx, cancel := context.WithTimeout(ctx, reportTimeout)
		defer cancel()
		k.History = new(s.keyspaces.Recent(ctx, name))
	}
	if j := slices.IndexFunc(groups, func(g protocol.GroupStatus) bool { return g.ID == k.Group }); j >= 0 {
		st.Groups = append(st.Groups, groups[j])
	}
	st.Keyspaces = []protocol.KeyspaceStatus{k}
	return st
}

// withSuspensions returns a copy of list in which suspended keyspaces have the state
// GroupSuspended. A keyspace without a leader keeps its state, so that the fault still shows.
func (s *Server) withSuspensions(list []protocol.KeyspaceStatus) []protocol.KeyspaceStatus {
	list, view := slices.Clone(list), s.view()
	for i := range list {
		if k := &list[i]; serving.HasLeader(k.State) && view.IsSuspended(k.Group) {
			k.State = protocol.GroupSuspended
		}
	}
	return list
}

// showKeyspace answers the request protocol.KeyspaceShow. It uses only the nodes' reports and the
// local catalog. So it works without a quorum, when an operator needs it most.
func (s *Server) showKeyspace(ctx context.Context, host *flotilla.Host, name string) (protocol.Reply, *wire.Error) {
	st := s.narrowToKeyspace(ctx, *s.surveyOf(selection.Names(name)), name)
	if len(st.Keyspaces) == 0 {
		return keyspaceReply(protocol.Reply{}, flotilla.ErrNoKeyspace, queryError)
	}
	st.Keyspaces = s.withSuspensions(st.Keyspaces)
	k := &st.Keyspaces[0]
	g, _ := host.View().FindGroup(k.Group)
	// Add the access rules, which the catalog has and the nodes' reports lack.
	k.Open = g.Access.Open
	k.Authorities = int64(len(g.Access.Authorities))
	st.Traffic = nil
	return protocol.Reply{Kind: protocol.ReplyStatus, Status: &st}, nil
}

// keyspaceCollector exports the statistics that figures returns as Prometheus metrics. It exports
// nothing in a cluster without keyspaces.
type keyspaceCollector struct {
	figures  func() []protocol.KeyspaceStatus
	findings func() []protocol.Finding // may be nil
	// guard recovers from a panic during a scrape.
	guard *guard.Guard
}

// Describe implements prometheus.Collector. It derives the descriptions by collecting from a
// made-up keyspace.
func (keyspaceCollector) Describe(ch chan<- *prometheus.Desc) {
	example := func() []protocol.KeyspaceStatus { // This keyspace has every metric.
		usage := protocol.KeyspaceUsage{Refused: protocol.Refusals{Space: 1}}
		return []protocol.KeyspaceStatus{{Measured: true, Usage: usage, Backup: &protocol.KeyspaceBackup{}}}
	}
	prometheus.DescribeByCollect(keyspaceCollector{figures: example}, ch)
}

// Collect implements prometheus.Collector.
func (c keyspaceCollector) Collect(ch chan<- prometheus.Metric) {
	defer c.guard.Recover(guard.NoGroup, "the metrics", nil)
	list := c.figures()
	if len(list) == 0 {
		return
	}

	c.collectTotals(ch, list)
	collectBusiest(ch, list)
	collectFullest(ch, list)
	collectBackupLag(ch, list)
}

// sendGauge sends one value. If a keyspace's name is given, the series gets it as a label.
func sendGauge(ch chan<- prometheus.Metric, name, help string, value float64, keyspace ...string) {
	var labels []string
	if len(keyspace) > 0 {
		labels = []string{"keyspace"}
	}
	d := prometheus.NewDesc("flotilla_"+name, help, labels, nil)
	ch <- prometheus.MustNewConstMetric(d, prometheus.GaugeValue, value, keyspace...)
}

// collectTotals sends the metrics that cover all keyspaces together.
func (c keyspaceCollector) collectTotals(ch chan<- prometheus.Metric, list []protocol.KeyspaceStatus) {
	totals, fullest := survey.Totals(list), 0.0
	for _, k := range list {
		fullest = max(fullest, survey.QuotaUsed(k))
	}

	sendGauge(ch, "keyspaces", "Keyspaces of the cluster.", float64(totals.Count))
	sendGauge(ch, "keyspaces_size_bytes", "Size of all keyspaces with a replica here.", float64(totals.SizeBytes))
	sendGauge(ch, "keyspaces_writes_per_second", "New revisions of all keyspaces with a replica here, over ten seconds.",
		totals.WritesPerSecond)
	sendGauge(ch, "keyspaces_watches", "Watches that clients have open at this node.", float64(totals.Watches))
	sendGauge(ch, "keyspaces_alarms", "Keyspaces with a replica here that have raised NOSPACE.", float64(totals.Alarms))
	sendGauge(ch, "keyspaces_fullest_ratio", "The highest share of its quota that any keyspace with a replica here uses.",
		fullest)
	refused := 0.0
	isGrowthRefused := func(f protocol.Finding) bool { return f.Code == findings.GrowthRefused.Code }
	if c.findings != nil && slices.ContainsFunc(c.findings(), isGrowthRefused) {
		refused = 1
	}

	sendGauge(ch, "keyspaces_growth_refused", "1 while some keyspace takes no puts because disks are nearly full.", refused)
}

// collectBusiest sends the labelled metrics of the busiest keyspaces.
func collectBusiest(ch chan<- prometheus.Metric, list []protocol.KeyspaceStatus) {
	for _, k := range survey.Busiest(list, labelledKeyspaces) {
		sendGauge(ch, "keyspace_watches", "The keyspace's watches at this node.", float64(k.Watches), k.Name)
		sendGauge(ch, "keyspace_connections", "The keyspace's connections at this node.", float64(k.Usage.Connections), k.Name)
		collectUsage(ch, &k)
		// These figures are known only if this node has a replica of the keyspace.
		if k.Measured {
			sendGauge(ch, "keyspace_leases", "The keyspace's leases.", float64(k.Leases), k.Name)
			sendGauge(ch, "keyspace_size_bytes", "The keyspace's size.", float64(k.SizeBytes), k.Name)
			sendGauge(ch, "keyspace_quota_bytes", "The keyspace's quota.", float64(k.QuotaBytes), k.Name)
			sendGauge(ch, "keyspace_keys", "The keyspace's keys.", float64(k.Keys), k.Name)
			sendGauge(ch, "keyspace_revision", "The keyspace's revision.", float64(k.Revision), k.Name)
			sendGauge(ch, "keyspace_writes_per_second", "The keyspace's new revisions, over ten seconds.",
				k.WritesPerSecond, k.Name)
		}
	}
}

// collectFullest sends the metrics with which an alert names a keyspace that is full or nearly so.
// Such a keyspace need not be among the busiest.
func collectFullest(ch chan<- prometheus.Metric, list []protocol.KeyspaceStatus) {
	alarm := func(k protocol.KeyspaceStatus) float64 { return map[bool]float64{true: 1}[k.Alarm != ""] }
	measured := slices.DeleteFunc(slices.Clone(list), func(k protocol.KeyspaceStatus) bool { return !k.Measured })
	slices.SortStableFunc(measured, func(a, b protocol.KeyspaceStatus) int {
		return cmp.Or(cmp.Compare(alarm(b), alarm(a)), cmp.Compare(survey.QuotaUsed(b), survey.QuotaUsed(a)))
	})
	const which = ", for the hundred fullest keyspaces with a replica here."
	for _, k := range measured[:min(len(measured), labelledKeyspaces)] {
		sendGauge(ch, "keyspace_quota_used_ratio", "The share of its quota that a keyspace uses"+which, survey.QuotaUsed(k), k.Name)
		sendGauge(ch, "keyspace_alarm", "1 while a keyspace has raised NOSPACE"+which, alarm(k), k.Name)
	}
}

// collectBackupLag sends the lag of the keyspaces whose backup is furthest behind. They need not be
// among the busiest.
func collectBackupLag(ch chan<- prometheus.Metric, list []protocol.KeyspaceStatus) {
	backedUp := slices.DeleteFunc(slices.Clone(list), func(k protocol.KeyspaceStatus) bool {
		return k.Backup == nil
	})
	slices.SortStableFunc(backedUp, func(a, b protocol.KeyspaceStatus) int {
		return cmp.Compare(b.Backup.BehindSeconds, a.Backup.BehindSeconds)
	})
	for _, k := range backedUp[:min(len(backedUp), labelledKeyspaces)] {
		sendGauge(
			ch,
			"keyspace_backup_behind_seconds",
			"Age of the oldest change that the backup lacks, for the hundred keyspaces led here that are most behind.",
			k.Backup.BehindSeconds,
			k.Name,
		)
	}
}

// collectUsage sends the metrics of the requests that this node's clients have made to one
// keyspace. The series that counts the refusals by a limit appears only once that limit has refused
// something.
func collectUsage(ch chan<- prometheus.Metric, k *protocol.KeyspaceStatus) {
	counter := func(name, help, label, value string, n int64) {
		d := prometheus.NewDesc("flotilla_keyspace_"+name, help, []string{"keyspace", label}, nil)
		ch <- prometheus.MustNewConstMetric(d, prometheus.CounterValue, float64(n), k.Name, value)
	}
	total := k.Usage.Total
	times := prometheus.NewDesc(
		"flotilla_keyspace_request_seconds",
		"Duration of the keyspace's reads and writes at this node, from their arrival, with any wait for its write rate.",
		[]string{"keyspace", "kind"},
		nil,
	)
	ch <- prometheus.MustNewConstSummary(times, uint64(total.Reads), float64(total.ReadUS)/1e6, nil, k.Name, "read")
	ch <- prometheus.MustNewConstSummary(times, uint64(total.Writes), float64(total.WriteUS)/1e6, nil, k.Name, "write")
	const bytes = "Bytes of messages between this node and the keyspace's clients."
	counter("bytes_total", bytes, "direction", "received", total.ReceivedBytes)
	counter("bytes_total", bytes, "direction", "sent", total.SentBytes)
	for limit, count := range k.Usage.Refused.ByLimit() {
		if *count > 0 {
			counter("refusals_total", "The keyspace's requests that a limit of this node has refused. It appears with the first one.",
				"limit", limit, *count)
		}
	}
}

// hasKeyspaces reports whether the node has keyspaces, and has started them.
func (s *Server) hasKeyspaces() bool { return s.keyspaces != nil && s.keyspaces.Started() }

// allFigures is the Config.figures of a node with keyspaces.
func (s *Server) allFigures() []protocol.KeyspaceStatus {
	if !s.hasKeyspaces() {
		return nil
	}
	return s.withLinks(s.keyspaces.Figures())
}

func (s *Server) withLinks(list []protocol.KeyspaceStatus) []protocol.KeyspaceStatus {
	if links := s.parts.Load().links; links != nil {
		return links.WithLinks(list)
	}
	return list
}
