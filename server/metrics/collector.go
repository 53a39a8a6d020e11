// Package metrics exports a node's counters to Prometheus.
//
// It keeps no counters of its own, but reads those of the host at each scrape. No metric has a
// label for the group, so the number of series does not grow with the number of groups.
//
//	registry.MustRegister(metrics.New(host))
package metrics

import (
	"slices"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/util/certlife"
	"flotilla/internal/util/latency"
	"flotilla/quictransport"
	"flotilla/quictransport/pki"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
	"flotilla/server/internal/headroom"
	"flotilla/snapshotstream/courier"

	"github.com/prometheus/client_golang/prometheus"
)

// Collector implements prometheus.Collector for one host. Register it; unregister it when the host
// is closed.
type Collector struct {
	host *flotilla.Host
	// underReplicated counts the groups that lack voters, and caches that count between scrapes.
	underReplicated underReplicatedCache
}

// New returns the collector of host.
func New(host *flotilla.Host) *Collector { return &Collector{host: host} }

// scrape holds what one scrape has read from the host. Collect fills it in. Its method collect then
// sends the metrics.
type scrape struct {
	flotilla.Stats
	certificateExpiry time.Time // when the node's certificate expires
	// firstExpiry says when the certificate or its CA expires, whichever is sooner. Its field
	// Authority is set if that is the CA.
	firstExpiry pki.Expiry
	// warning and alarm are the first times at which the certificate or a CA is overdue, and at
	// which that is urgent.
	warning, alarm time.Time
	// underReplicated counts the cluster's groups that have fewer working voters than they should.
	underReplicated int
	level           level.Level
	health          flotilla.Health
	disk            flotilla.DiskUsage
	transfers       []flotilla.Transfer
	// behind counts this node's replicas that are in service but lag.
	behind int
	// limits says how close the cluster is to each of its fixed limits.
	limits []headroom.Limit
}

// Describe implements prometheus.Collector. A registry identifies a collector by its set of
// metrics, so that set must not vary. It includes the metrics that some scrapes leave out.
func (c *Collector) Describe(ch chan<- *prometheus.Desc) {
	// Run collect on an example, whose fields are set so that it sends every metric, even those
	// that depend on a condition.
	example := scrape{
		firstExpiry: pki.Expiry{Authority: true},
		limits:      headroom.OfCluster(&catalog.View{}, time.Time{}),
	}
	example.Engine.Errors = map[wire.Code]uint64{}
	example.Transport.Paths = []quictransport.PathStats{{}}
	example.Transport.SocketErrors = map[string]uint64{"": 0}
	prometheus.CollectorFunc(example.collect).Describe(ch)
}

// Collect implements prometheus.Collector.
func (c *Collector) Collect(ch chan<- prometheus.Metric) {
	view := c.host.View()
	reached := c.host.Reached()
	credentials := c.host.TLS().Current()
	awake := c.host.AwakeReplicas()
	r := scrape{
		Stats:             c.host.Stats(),
		certificateExpiry: credentials.Expires(),
		firstExpiry:       credentials.Expiry(),
		disk:              c.host.DiskUsage(),
		transfers:         c.host.Transfers(),
		// A group is under-replicated if too few of its voters are reachable, or if enough are
		// reachable but too few of their replicas are in service.
		underReplicated: c.underReplicated.count(view, reached) +
			countUnderReplicatedByFaults(view, reached, c.host.NodeID(), awake),
		health: c.host.Health(),
		level:  view.Level(),
		behind: countBehind(c.host.NodeID(), awake),
		limits: headroom.OfCluster(view, time.Now()),
	}
	for i, e := range credentials.Expiries() {
		life := certlife.Life{Begins: e.Issued, Ends: e.At}
		if i == 0 || life.Warning().Before(r.warning) {
			r.warning = life.Warning()
		}
		if i == 0 || life.Alarm().Before(r.alarm) {
			r.alarm = life.Alarm()
		}
	}
	r.collect(ch)
}

// sendFunc sends one series. labels holds pairs of a name and a value. Users' scripts rely on the
// names of metrics and labels (docs/reference/metrics.md), so they must not change.
type sendFunc func(name, help string, value float64, labels ...string)

// sender returns a sendFunc that sends metrics of the given kind to ch.
func sender(ch chan<- prometheus.Metric, kind prometheus.ValueType) sendFunc {
	return func(name, help string, value float64, labels ...string) {
		var names, values []string
		for pair := range slices.Chunk(labels, 2) {
			names = append(names, pair[0])
			values = append(values, pair[1])
		}
		ch <- prometheus.MustNewConstMetric(describe(name, help, names...), kind, value, values...)
	}
}

func describe(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("flotilla_"+name, help, labels, nil)
}

func (r *scrape) collect(ch chan<- prometheus.Metric) {
	gauge := sender(ch, prometheus.GaugeValue)
	count := sender(ch, prometheus.CounterValue)
	gauge("epoch", "The applied epoch.", float64(r.Epoch.Applied))
	gauge("epoch_observed", "The highest epoch heard of.", float64(r.Epoch.Observed))
	gauge("upgrade_level", "The cluster's upgrade level.", float64(r.level))
	gauge("upgrade_top_level", "The highest upgrade level that this node knows.", float64(level.Top))
	gauge("certificate_expiry_seconds", "Unix time at which the node's certificate expires.",
		float64(r.certificateExpiry.Unix()))
	gauge("certificate_warning_seconds",
		"Unix time from which the node's certificate or its CA is due for renewal: the last quarter of its lifetime, but at most 30 days.",
		float64(r.warning.Unix()))
	gauge("certificate_critical_seconds",
		"Unix time from which that renewal is urgent: the last eighth of the lifetime, but at most three days.",
		float64(r.alarm.Unix()))
	if r.firstExpiry.Authority {
		gauge(
			"authority_expiry_seconds",
			"Unix time at which the CA expires, if that is before the node's certificate.",
			float64(r.firstExpiry.At.Unix()),
		)
	}

	gauge("short_groups", "Under-replicated groups of the cluster. Take the maximum over the nodes: only its own node and its leader know that a replica is out of service.",
		float64(r.underReplicated))
	gauge("behind_replicas", "Replicas on this node that await a snapshot, or lack what their leader applied a while ago.",
		float64(r.behind))
	for kind, n := range map[string]int64{
		"log":       r.disk.Log,
		"snapshots": r.disk.Snapshots,
		"catalog":   r.disk.Catalog,
		"keyspaces": r.disk.Keyspaces,
		"evidence":  r.disk.Evidence,
		"aside":     r.disk.Aside,
		"machines":  r.disk.Machines,
	} {
		gauge("disk_used_bytes", "Size of the node's files: log, snapshots, catalog, keyspaces, evidence, aside, machines. With many files, it is measured once a minute.",
			float64(n), "kind", kind)
	}

	// Free is -1 if it is not known.
	if r.disk.Free >= 0 {
		gauge("disk_free_bytes", "Free space on the file system of the data directory.", float64(r.disk.Free))
	}
	ch <- histogram("commit_seconds", "Time from a proposal at this node until it was applied.", &r.CommitTimes)
	ch <- histogram("log_sync_seconds", "Time per durable write of the log (WAL fsync).", &r.Engine.CommitTimes)
	count("snapshot_sent_bytes_total", "Bytes of snapshots sent.", float64(r.Snapshots.SentBytes))
	count("snapshot_received_bytes_total", "Bytes of snapshots received.", float64(r.Snapshots.ReceivedBytes))
	count("snapshot_resumed_total", "Snapshot transfers that resumed an interrupted one.", float64(r.Snapshots.Resumed))
	count("log_fdatasyncs_total", "Calls of fdatasync by the log.", float64(r.Log.Fdatasyncs))
	count("log_commits_total", "Disk commits of the log.", float64(r.Log.Commits))
	for outcome, n := range map[string]uint64{
		"applied":     r.Proposals.Applied,
		"not_applied": r.Proposals.NotApplied,
		"unknown":     r.Proposals.Unknown,
	} {
		count("proposals_total", "Proposals made at this node, by outcome: applied, not_applied, unknown. They include its own, which it repeats until group 0 has a leader.",
			float64(n), "outcome", outcome)
	}

	count("scrub_passes_total", "Completed passes of the scrub over all files.", float64(r.Scrub.Passes))
	count("scrub_bytes_total", "Bytes of records and states read by the scrub.", float64(r.Scrub.Bytes))
	count("scrub_failed_total", "Passes of the scrub that ended early.", float64(r.Scrub.Failed))
	for part, n := range map[string]uint64{
		"log":       r.Scrub.DamagedLogs,
		"snapshots": r.Scrub.DamagedSnapshots,
		"keyspaces": r.Scrub.DamagedKeyspaces,
		"catalog":   r.Scrub.DamagedCatalogs,
	} {
		count("scrub_damaged_total", "Replicas and files found damaged by the scrub: log, snapshots, keyspaces, catalog.",
			float64(n), "part", part)
	}

	gauge("scrub_last_pass_seconds", "Unix time at which the scrub last completed a pass, 0 before.",
		float64(max(r.Scrub.Last.Unix(), 0)))
	for _, l := range r.limits {
		ch <- l.Metric()
	}

	r.sendChecks(gauge, count)
	sendTransfers(r.transfers, gauge)
	sendEngine(&r.Engine, ch, gauge, count)
	sendTransport(&r.Transport, gauge, count)
}

func (r *scrape) sendChecks(gauge, count sendFunc) {
	s := &r.Checks
	for outcome, n := range map[string]uint64{
		"agreed":       s.Agreed,
		"outvoted":     s.Outvoted,
		"disputed":     s.Disputed,
		"inconclusive": s.Inconclusive,
	} {
		count("checks_total", "Comparisons of a replica here with the others of its group, by outcome: agreed, outvoted, disputed, inconclusive.",
			float64(n), "outcome", outcome)
	}

	count("check_bytes_total", "Bytes of state hashed to compare replicas.", float64(s.Bytes))
	gauge("diverged_replicas", "Replicas here that have differed from a majority, until their evidence is removed.",
		float64(len(r.health.Diverged)))
	gauge("outvoted_replicas", "Replicas here that differ from a majority and still serve.",
		float64(len(r.health.Spared)))
	gauge("disputed_groups", "Groups with a replica here whose replicas differ without a majority.",
		float64(len(r.health.Disputed)))
}

func histogram(name, help string, c *latency.Counts) prometheus.Metric {
	return prometheus.MustNewConstHistogram(describe(name, help), c.Total, c.Seconds, c.BySeconds())
}

func sendTransfers(moving []flotilla.Transfer, gauge sendFunc) {
	number := map[courier.Direction]int{}
	left := map[courier.Direction]uint64{}
	for i := range moving {
		x := &moving[i]
		number[x.Direction]++
		left[x.Direction] += x.Total - min(x.Done, x.Total)
	}
	for _, d := range []courier.Direction{courier.In, courier.Out} {
		gauge("snapshot_transfers", "Snapshot transfers in progress.", float64(number[d]), "direction", string(d))
		gauge("snapshot_transfers_left_bytes", "Bytes left to send in snapshot transfers.",
			float64(left[d]), "direction", string(d))
	}
}

func sendEngine(s *multiraft.Stats, ch chan<- prometheus.Metric, gauge, count sendFunc) {
	up := 0.0
	if s.Up {
		up = 1
	}
	gauge("up", "1 while the loop runs and the log takes commits.", up)
	count("turns_total", "Passes of the Raft workers over their groups.", float64(s.Turns))
	// Prometheus wants cumulative counts in its buckets.
	buckets, sum := map[float64]uint64{}, uint64(0)
	for i, bound := range s.TurnBounds {
		sum += s.TurnTimes[i]
		buckets[bound.Seconds()] = sum
	}

	ch <- prometheus.MustNewConstHistogram(
		describe("turn_seconds", "Time per pass of a Raft worker."),
		s.Turns,
		s.TurnTime.Seconds(),
		buckets,
	)
	count("metadata_acquisitions_total", "Elections of group 0 won; each raises the epoch by one.",
		float64(s.Acquisitions))
	count("work_total", "Commands appended here as the leader, and linearizable reads answered here; large ones count as several. It rises every ten seconds.",
		float64(s.Work))
	count("applied_commands_total", "Commands applied by the replicas here.", float64(s.CommandsApplied))
	count("early_answers_total", "Forwarded writes that this node has answered without waiting for the leader's reply.",
		float64(s.EarlyAnswers))
	count("snapshot_made_total", "Snapshots made here.", float64(s.SnapshotsMade))
	count("snapshot_failed_total", "Snapshots that could not be made here.", float64(s.SnapshotsFailed))
	count("snapshot_installed_total", "Snapshots installed.", float64(s.SnapshotsInstalled))
	gauge("groups", "Groups with a replica here.", float64(s.Groups))
	gauge("leader_groups", "Groups led by this node.", float64(s.Led))
	gauge("pending_groups", "Groups with callers waiting.", float64(s.Pending))
	gauge("waiting_bytes", "Memory held by the requests that wait in the Raft engine.", float64(s.WaitingBytes))
	gauge("quarantined_groups", "Groups out of service on this node.", float64(s.Quarantined))
	gauge("sleeping_groups", "Groups whose replica here is idle (quiesced).", float64(s.Asleep))
	gauge("leaderless_groups", "Groups whose replica here is in service and knows no leader.", float64(s.Leaderless))
	for _, code := range wire.Codes() {
		// Export every code from the start, with the value 0. If a series began only with its first
		// error, Prometheus' rate() would miss that error. Adding 0 creates the map entry if it is
		// missing.
		s.Errors[code] += 0
	}
	for code, n := range s.Errors {
		count("errors_total", "Failed requests by kind.", float64(n), "kind", code.String())
	}
}

func sendTransport(s *quictransport.Stats, gauge, count sendFunc) {
	count("fence_refused_frames_total", "Frames refused because their epoch was stale.",
		float64(s.FenceRefused+s.AuthorityRefused))
	count("fence_implausible_frames_total", "Frames refused because their epoch was implausibly far ahead.",
		float64(s.FenceImplausible))
	gauge("transport_peers", "Peers connected now.", float64(s.Peers))
	sendPaths(s, gauge, count)

	for name, lane := range map[string]quictransport.LaneStats{
		"control":  s.Control,
		"append":   s.Append,
		"forward":  s.Forward,
		"snapshot": s.Snapshot,
	} {
		traffic := func(direction string, frames, bytes uint64) {
			count(
				"transport_frames_total",
				"Frames between nodes.",
				float64(frames),
				"direction",
				direction,
				"lane",
				name,
			)
			count("transport_bytes_total", "Bytes of frames between nodes.",
				float64(bytes), "direction", direction, "lane", name)
		}
		traffic("out", lane.SentFrames, lane.SentBytes)
		traffic("in", lane.ReceivedFrames, lane.ReceivedBytes)
		count("transport_dropped_messages_total", "Messages dropped because a send queue was full.",
			float64(lane.Dropped), "lane", name)
	}

	for _, reason := range quictransport.Reasons() {
		count("transport_closed_total", "Closed peer connections.",
			float64(s.Closed[reason]), "reason", reason.String())
	}
}

// sendPaths sends the metrics of the network between this node and its peers.
func sendPaths(s *quictransport.Stats, gauge, count sendFunc) {
	hasDetour := map[wire.NodeID]float64{}
	for _, d := range s.Detours {
		hasDetour[d.Peer] = 1
	}
	for _, path := range s.Paths {
		peer := path.Peer.String()
		gauge("peer_round_trip_seconds", "Smoothed round trip (RTT) to a connected peer.",
			path.RoundTrip.Seconds(), "peer", peer)
		gauge("peer_loss_ratio", "Share of the recent packets to a connected peer that were found lost.",
			path.Loss, "peer", peer)
		gauge("peer_detour", "1 while a third node bridges the broken path to a connected peer, and a few seconds longer.",
			hasDetour[path.Peer], "peer", peer)
		gauge("peer_carriers", "Further connections (carriers) that take large values to a peer, on a long path with loss.",
			float64(path.Carriers), "peer", peer)
	}

	for kind, n := range map[string]uint64{
		"sent":      s.Envelopes.Sent,
		"received":  s.Envelopes.Received,
		"passed_on": s.Envelopes.PassedOn,
		"dropped":   s.Envelopes.Dropped,
	} {
		count("transport_envelopes_total", "Datagrams that take a detour, or search for one.", float64(n), "kind", kind)
	}
	for text, n := range s.SocketErrors {
		count("transport_socket_errors_total", "Errors of the UDP socket that have ended no connection.",
			float64(n), "error", text)
	}
}
