package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/internal/tenant/diagnose"
	"flotilla/internal/tenant/revisions"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
	"flotilla/server/survey"
)

// usageCommands are the subcommands of keyspace that show how keyspaces are used, and the one that show recommends.
func usageCommands(sh *shell) []*cli.Command {
	return []*cli.Command{
		{
			Name: "show", ArgsUsage: "NAME", Usage: "show why a keyspace is full or slow: prefixes, history, clients, slow requests, replicas and events",
			Flags: clientFlags(), Action: cmdline.Action(sh.keyspaceShow),
		},
		compactCommand(sh),
		{
			Name: "top", Usage: "show the busiest keyspaces; on a terminal, again every two seconds",
			Flags: clientFlags(
				cmdline.Text("sort", "load", "the `FIGURE` to sort by: load, reads, writes, bytes, latency, watches, leases, connections, refused, size, keys, backup or lag"),
				cmdline.Text("limit", "20", "show `N` keyspaces"),
				cmdline.Toggle("once", "print once, also on a terminal"),
			),
			Action: cmdline.Action(sh.keyspaceTop),
		},
	}
}

// withUsage adds the columns of usage to a table that has a row for each of the keyspaces. They come last, because scripts count
// the columns before them.
func withUsage(t *table, keyspaces []protocol.KeyspaceStatus) *table {
	backups := slices.ContainsFunc(keyspaces, func(k protocol.KeyspaceStatus) bool { return k.Backup != nil })
	more := newTable(columns(backups, []string{"reads/s", "bytes/s", "latency", "leases", "conns", "refused"}, "backup")...)
	for _, k := range keyspaces {
		l := k.Usage.Recent
		more.row(columns[any](backups, []any{
			perSecond(l.Reads), bytesPerSecond(l.ReceivedBytes + l.SentBytes), meanTime(l.ReadUS+l.WriteUS, l.Reads+l.Writes),
			k.Leases, k.Usage.Connections, k.Usage.Refused.Sum(),
		}, backupState(k))...)
	}
	return t.beside(more)
}

func perSecond(n int64) string      { return fmt.Sprintf("%.1f", float64(n)/protocol.LoadSeconds) }
func bytesPerSecond(n int64) string { return progress.Size(n / protocol.LoadSeconds) }

// meanTime returns the mean of count requests that took so many microseconds together.
func meanTime(micros, count int64) string {
	if count == 0 {
		return "-"
	}
	if ms := float64(micros) / float64(count) / 1000; ms < 10 {
		return fmt.Sprintf("%.2fms", ms)
	}
	return (time.Duration(micros/count) * time.Microsecond).Round(time.Millisecond).String()
}

// backupLagUnknown reports whether only a replica without a leader says that nothing of k is left to ship. The replicas that are out
// of reach may have acknowledged later writes.
func backupLagUnknown(k protocol.KeyspaceStatus) bool {
	leaderless := k.State == protocol.GroupLeaderless || k.State == protocol.GroupElecting
	return leaderless && k.Backup != nil && k.Backup.BehindSeconds == 0
}

func backupState(k protocol.KeyspaceStatus) string {
	b := k.Backup
	if b == nil {
		return "-"
	}
	state := "current"
	if backupLagUnknown(k) {
		state = "unknown"
	} else if b.BehindSeconds > 0 {
		state = max(time.Duration(b.BehindSeconds*float64(time.Second)).Round(time.Second), time.Second).String() + " behind"
	}
	if b.Error != "" && b.BehindSeconds == 0 { // nothing is left to ship, so the bucket has lost something
		return "incomplete"
	} else if b.Error != "" {
		return "failing, " + state
	}
	return state
}

// refusalsByLimit returns text like "streams 37, space 2", or "-".
func refusalsByLimit(r protocol.Refusals) string {
	var parts []string
	for limit, count := range r.ByLimit() {
		if *count > 0 {
			parts = append(parts, fmt.Sprint(limit, " ", *count))
		}
	}
	return orDash(strings.Join(parts, ", "))
}

func (sh *shell) keyspaceTop(ctx context.Context, s *cmdline.Settings) error {
	order, limit, once := s.Text("sort"), int(s.Number("limit", 1, protocol.MaxGroups)), s.On("once")
	if _, err := survey.Sorted(nil, order); err != nil {
		s.Refuse("--sort: %w", err)
	}
	return withClient(ctx, sh, s, func(_ context.Context, c connection) error {
		for live, drawn := sh.terminal && c.mode != "json" && !once, false; ; drawn = true {
			ctx, cancel := c.operation()
			all, err := c.Keyspaces(ctx)
			cancel()
			sorted, _ := survey.Sorted(all, order) // the order was checked above
			top := sorted[:min(len(sorted), limit)]
			switch {
			case drawn && c.base.Err() != nil:
				return nil
			case err != nil && !drawn:
				return err
			case !live:
				return eachOr(sh, c.mode, top, topTable(top))
			}
			text := fmt.Sprintf("%d of %d keyspaces by %s, over the last %d s; Ctrl-C ends\n\n%s", len(top), len(all), order, protocol.LoadSeconds, topTable(top))
			if err != nil { // an outage is when somebody watches, so the command goes on
				text = "no answer, trying again: " + escape.Line(err.Error())
			}
			const clearScreen = "\x1b[H\x1b[2J"
			fmt.Fprintf(escape.Bypass(sh.out), "%s%s  %s\n", clearScreen, time.Now().Format(time.TimeOnly), text)
			if syncutil.Sleep(c.base, protocol.StepSeconds*time.Second) != nil {
				return nil
			}
		}
	})
}

func topTable(keyspaces []protocol.KeyspaceStatus) *table {
	t := newTable("keyspace", "reads/s", "writes/s", "in/s", "out/s", "read", "write", "watches", "leases", "conns", "size", "refused")
	for _, k := range keyspaces {
		l := k.Usage.Recent
		t.row(k.Name, perSecond(l.Reads), fmt.Sprintf("%.1f", k.WritesPerSecond), bytesPerSecond(l.ReceivedBytes), bytesPerSecond(l.SentBytes),
			meanTime(l.ReadUS, l.Reads), meanTime(l.WriteUS, l.Writes), k.Watches, k.Leases, k.Usage.Connections, progress.Size(k.SizeBytes),
			refusalsByLimit(k.Usage.Refused))
	}
	return t
}

// shownKeyspace is the JSON form of keyspace show.
type shownKeyspace struct {
	protocol.KeyspaceStatus
	Leader   wire.NodeID              `json:"leader,string"`
	Replicas []protocol.ReplicaStatus `json:"replicas"`
	Space    shownSpace               `json:"space"`
	Callers  diagnose.Report          `json:"callers,omitzero"`
}

func (sh *shell) keyspaceShow(ctx context.Context, s *cmdline.Settings) error {
	name := readKeyspaceNames(s, 1)[0]
	return withClient(ctx, sh, s, func(ctx context.Context, c connection) error {
		k, g, err := c.ShowKeyspace(ctx, name)
		if err != nil {
			return err
		}
		if revisions.Long(k.Revision) {
			defer sh.tellNotes([]string{revisions.Warning})
		}
		d, answered := c.diagnose(name)
		link := c.linkDetails(k)
		if err := c.base.Err(); err != nil {
			return err
		}
		space := withCompactCommand(d.Space, name, s)
		if space.Node != 0 { // newer than the status, and the size must be the sum of its parts
			k.SizeBytes, k.Revision, k.Keys = space.LiveBytes+space.HistoryBytes, space.Revision, space.Keys
		}
		parts := []string{
			keyspaceFacts(k, space, c.backupUnknown(k)).String(), leaderAdvice(k), linkSection(k, link),
			space.prefixSection(), space.advice(k), loadTable(k).String(),
		}
		if answered {
			parts = append(parts, clientSection(&d.Callers), slowSection(&d.Callers), expiringSection(&d.Callers))
		}
		parts = append(slices.DeleteFunc(parts, func(part string) bool { return part == "" }), replicaTable(g).String())
		if k.History != nil && len(k.History.Events) > 0 {
			t := newTable("when", "event")
			for _, e := range k.History.Events {
				t.row(time.UnixMilli(e.UnixMS).Format(time.DateTime), e.Text)
			}
			parts = append(parts, t.String())
		}
		return sh.show(c.mode, strings.Join(parts, "\n\n"), shownKeyspace{k, g.Leader, g.Replicas, space, d.Callers})
	})
}

// backupUnknown reports whether k may have a backup, but no leader to report on it.
func (c connection) backupUnknown(k protocol.KeyspaceStatus) bool {
	if k.State != protocol.GroupLeaderless && k.State != protocol.GroupElecting && k.State != protocol.GroupUnknown {
		return false
	}
	ctx, cancel := context.WithTimeout(c.base, time.Second) // group 0 may have no leader either
	defer cancel()
	settings, err := c.BackupSettings(ctx)
	return err != nil || !settings.IsZero()
}

// leaderAdvice is the next step for a keyspace without a leader.
func leaderAdvice(k protocol.KeyspaceStatus) string {
	switch {
	case k.State != protocol.GroupLeaderless:
		return ""
	case strings.HasSuffix(k.Name, fmt.Sprint("-replaced-", k.Group)):
		return "A restore has replaced this keyspace, and clients use the restored one. Once you have checked the data there:\n" +
			"  flotilla keyspace delete " + k.Name + " --unsafe-force"
	}
	return "Without a leader, the keyspace takes no writes. `flotilla status` names the cause.\n" +
		"Start the nodes that are down, which loses nothing. If they are gone for good:\n  flotilla explain lost quorum"
}

// stateText does not call a full keyspace ok, as its Raft group is.
func stateText(k protocol.KeyspaceStatus) string {
	if k.State == protocol.GroupOK && k.Alarm == "NOSPACE" {
		return "full (alarm NOSPACE): puts fail, reads and deletes work"
	}
	return strings.TrimSpace(k.State + " " + k.Alarm)
}

func keyspaceFacts(k protocol.KeyspaceStatus, space shownSpace, backupUnknown bool) *table {
	t := &table{}
	t.row("keyspace", fmt.Sprintf("%s, group %d", k.Name, k.Group))
	t.row("state", stateText(k))
	if k.Measured {
		t.row("size", fmt.Sprintf("%s of %s (%.0f%%)", progress.Size(k.SizeBytes), progress.Size(k.QuotaBytes), 100*survey.QuotaUsed(k)))
		space.addFacts(t)
		t.row("keys", fmt.Sprintf("%d, at revision %d", k.Keys, k.Revision))
		t.row("leases", k.Leases)
	}
	t.row("watches", k.Watches)
	t.row("connections", k.Usage.Connections)
	t.row("refused", refusalsByLimit(k.Usage.Refused))
	switch b := k.Backup; {
	case b != nil:
		text := fmt.Sprintf("%s, has revision %d", backupState(k), b.Revision)
		if !b.Shipped.IsZero() {
			text += ", last shipped " + b.Shipped.Local().Format(time.DateTime)
		}
		if !b.Whole.IsZero() {
			text += ", last seen whole " + b.Whole.Local().Format(time.DateTime)
		} else {
			text += ", not yet seen whole by an audit"
		}
		t.row("backup", strings.TrimSuffix(text+": "+b.Error, ": "))
	case backupUnknown:
		t.row("backup", "not known without a leader")
	default:
		t.row("backup", "none")
	}
	return t
}

// loadTable has the last ten seconds in figures, and the last two minutes as bars.
func loadTable(k protocol.KeyspaceStatus) *table {
	l, t := k.Usage.Recent, newTable("last 10s", "per second", "mean", "slowest", "last 2m")
	bars := func(figure func(protocol.Load) int64) string {
		if k.History == nil {
			return ""
		}
		var sums []int64
		for pair := range slices.Chunk(k.History.Steps, 2) {
			sums = append(sums, figure(pair[0])+figure(pair[len(pair)-1]))
		}
		return sparkline(sums)
	}
	t.row("reads", perSecond(l.Reads), meanTime(l.ReadUS, l.Reads), meanTime(l.SlowestReadUS, min(l.Reads, 1)),
		bars(func(l protocol.Load) int64 { return l.Reads }))
	t.row("writes", perSecond(l.Writes), meanTime(l.WriteUS, l.Writes), meanTime(l.SlowestWriteUS, min(l.Writes, 1)),
		bars(func(l protocol.Load) int64 { return l.Writes }))
	t.row("received", bytesPerSecond(l.ReceivedBytes), "", "", bars(func(l protocol.Load) int64 { return l.ReceivedBytes }))
	t.row("sent", bytesPerSecond(l.SentBytes), "", "", bars(func(l protocol.Load) int64 { return l.SentBytes }))
	t.row("refusals", perSecond(l.Refusals), "", "", bars(func(l protocol.Load) int64 { return l.Refusals }))
	return t
}

// sparkline draws a bar for each value. Only zero gets the lowest.
func sparkline(values []int64) string {
	levels, top := []rune("▁▂▃▄▅▆▇█"), float64(slices.Max(append([]int64{1}, values...)))
	var line []rune
	for _, v := range values {
		level := 0
		if v > 0 {
			level = 1 + int(float64(v)/top*float64(len(levels)-2))
		}
		line = append(line, levels[level])
	}
	return string(line)
}

func replicaTable(g protocol.GroupStatus) *table {
	t := newTable("node", "role", "state", "applied", "lag")
	for _, r := range g.Replicas {
		role := "voter"
		if r.Node == g.Leader {
			role = "leader"
		} else if slices.Contains(g.Learners, r.Node) {
			role = "learner"
		}
		t.row(r.Node, role, strings.TrimSuffix(r.State+": "+r.Reason, ": "), r.Applied, r.Lag)
	}
	return t
}
