package keyspace

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/backup"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/admin/status/advice"
	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/admin/tenant/settings"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"

	"github.com/urfave/cli/v2"
)

// usageCommands returns three subcommands of "flotilla keyspace". "show" describes one keyspace in
// detail, and "top" lists the busiest ones. "compact" frees a keyspace's history, and is what
// "show" recommends if the history is large.
//
// The figures come from each keyspace's protocol.KeyspaceStatus. Its Usage.Recent is a
// protocol.Load, which has sums over the last ten seconds: counts of requests, bytes, and the time
// that the requests took, in microseconds (ReadUS, WriteUS). Its History has a series of such sums
// for the last two minutes.
func usageCommands(sh *shell.Shell) []*cli.Command {
	return []*cli.Command{
		{
			Name:      "show",
			ArgsUsage: "NAME",
			Usage:     "show how to connect to a keyspace, and why it is full or slow; lists prefixes, history, clients, slow requests, replicas and events",
			Flags:     connect.Flags(),
			Action:    sh.Action(keyspaceShow),
		},
		compactCommand(sh),
		{
			Name:  "top",
			Usage: "show the busiest keyspaces; on a terminal, refresh every two seconds",
			Flags: connect.Flags(
				cmdline.Text("sort", "load",
					"the `FIGURE` to sort by: load, reads, writes, bytes, latency, watches, leases, connections, refused, size, keys, backup or lag"),
				cmdline.Text("limit", "20", "show `N` keyspaces"),
				cmdline.Toggle("once", "print once, even on a terminal"),
			),
			Action: sh.Action(keyspaceTop),
		},
	}
}

// withUsage adds columns with usage figures to t, which has a row for each of the keyspaces. The
// new columns come last, because scripts find the existing ones by position. The column "backup" is
// added only if some keyspace has a backup: shell.Columns appends its last argument only if its
// first is true.
func withUsage(t *shell.Table, keyspaces []protocol.KeyspaceStatus) *shell.Table {
	anyBackup := slices.ContainsFunc(keyspaces, func(k protocol.KeyspaceStatus) bool {
		return k.Backup != nil
	})
	more := shell.NewTable(shell.Columns(
		anyBackup, []string{"reads/s", "bytes/s", "latency", "leases", "conns", "refused"}, "backup",
	)...)
	for _, k := range keyspaces {
		l := k.Usage.Recent
		more.Row(shell.Columns[any](anyBackup, []any{
			perSecond(l.Reads),
			bytesPerSecond(l.ReceivedBytes + l.SentBytes),
			meanTime(l.ReadUS+l.WriteUS, l.Reads+l.Writes),
			k.Leases,
			k.Usage.Connections,
			k.Usage.Refused.Sum(),
		}, backupState(k))...)
	}
	return t.AppendColumns(more)
}

// perSecond and bytesPerSecond format a figure of a protocol.Load as a rate. Such a figure is a sum
// over the last LoadSeconds (ten) seconds.
func perSecond(n int64) string      { return fmt.Sprintf("%.1f", float64(n)/protocol.LoadSeconds) }
func bytesPerSecond(n int64) string { return progress.Size(n / protocol.LoadSeconds) }

// meanTime formats the mean duration of count requests that took micros microseconds in total.
func meanTime(micros, count int64) string {
	if count == 0 {
		return "-"
	}
	if ms := float64(micros) / float64(count) / 1000; ms < 10 {
		return fmt.Sprintf("%.2fms", ms)
	}
	return (time.Duration(micros/count) * time.Microsecond).Round(time.Millisecond).String()
}

// backupState says in a few words how far the backup of k is behind, and whether it is failing.
func backupState(k protocol.KeyspaceStatus) string {
	b := k.Backup
	if b == nil {
		return "-"
	}

	state := "current"
	if backup.LagUnknown(k) {
		state = "unknown"
	} else if b.BehindSeconds > 0 {
		behind := time.Duration(b.BehindSeconds * float64(time.Second)).Round(time.Second)
		state = max(behind, time.Second).String() + " behind"
	}

	// An error with nothing left to upload means that the bucket has lost an object.
	if b.Error != "" && b.BehindSeconds == 0 {
		return "incomplete"
	} else if b.Error != "" {
		return "failing, " + state
	}
	return state
}

// refusalReasons has the text for some of the limits by which a node refuses requests
// (protocol.Refusals). Any other limit is shown as "too many" and its name, such as "too many
// streams".
var refusalReasons = map[string]string{
	"bytes":  "too many bytes in flight",
	"size":   "request or response too large, or too many operations",
	"memory": "out of memory",
	"space":  "quota or disk full",
	"queue":  "queue full or timed out",
	"rate":   "above the write rate",
}

// refusalsByLimit returns text like "37 (too many streams), 2 (quota or disk full)", or "-".
func refusalsByLimit(r protocol.Refusals) string {
	var parts []string
	for limit, count := range r.ByLimit() {
		if *count > 0 {
			parts = append(parts, fmt.Sprintf("%d (%s)", *count, cmp.Or(refusalReasons[limit], "too many "+limit)))
		}
	}
	return shell.OrDash(strings.Join(parts, ", "))
}

// keyspaceTop runs "keyspace top".
func keyspaceTop(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	order := s.Text("sort")
	limit := int(s.Number("limit", 1, protocol.MaxGroups))
	once := s.On("once")
	// Sort an empty list, to find out early whether the name of the order is valid.
	if _, err := survey.Sorted(nil, order); err != nil {
		s.Refuse("--sort: %w", err)
	}

	return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
		view := topView{c: c, order: order, limit: limit}
		top, total, err := view.fetch()
		if err != nil {
			return err
		}
		if !sh.Terminal || c.Mode == "json" || once {
			return shell.PrintRows(sh, c.Mode, top, topTable(top, order))
		}
		view.redrawUntilSignal(sh, view.text(sh, top, total))
		return nil
	})
}

// topView is the list that "keyspace top" shows: the first limit keyspaces in the given order.
type topView struct {
	c     connect.Connection
	order string
	limit int
}

// fetch returns the keyspaces to show, and the number of all keyspaces.
func (v topView) fetch() (top []protocol.KeyspaceStatus, total int, _ error) {
	ctx, cancel := v.c.OperationContext()
	all, err := v.c.Keyspaces(ctx)
	cancel()
	sorted, _ := survey.Sorted(all, v.order) // keyspaceTop has checked the order.
	return sorted[:min(len(sorted), v.limit)], len(all), err
}

func (v topView) text(sh *shell.Shell, top []protocol.KeyspaceStatus, total int) string {
	return fmt.Sprintf("%d of %d keyspaces by %s, over the last %d s; Ctrl-C ends\n\n%s",
		len(top), total, v.order, protocol.LoadSeconds, sh.FormatTable(topTable(top, v.order)))
}

// redrawUntilSignal shows text, and then keeps replacing it by a fresh list. An error does not end
// that, because people watch the list during an outage.
func (v topView) redrawUntilSignal(sh *shell.Shell, text string) {
	const clearScreen = "\x1b[H\x1b[2J"
	untilSignal := v.c.BaseCtx
	for {
		// sh.Out would escape the control characters of clearScreen, so write past it.
		fmt.Fprintf(escape.Bypass(sh.Out), "%s%s  %s\n", clearScreen, time.Now().Format(time.TimeOnly), text)
		if syncutil.Sleep(untilSignal, protocol.StepSeconds*time.Second) != nil {
			return
		}

		top, total, err := v.fetch()
		switch {
		case untilSignal.Err() != nil:
			return
		case err != nil:
			text = "no answer, trying again: " + escape.Line(err.Error())
		default:
			text = v.text(sh, top, total)
		}
	}
}

// topColumnsOfOrder lists the columns that show the figure of each --sort. They are never left out.
var topColumnsOfOrder = map[string][]string{
	"reads":       {"reads/s"},
	"writes":      {"writes/s"},
	"bytes":       {"in/s", "out/s"},
	"latency":     {"read", "write"},
	"watches":     {"watches"},
	"leases":      {"leases"},
	"connections": {"conns"},
	"refused":     {"refused"},
	"size":        {"size"},
}

func topTable(keyspaces []protocol.KeyspaceStatus, order string) *shell.Table {
	t := shell.NewTable(
		"keyspace",
		"reads/s",
		"writes/s",
		"in/s",
		"out/s",
		"read",
		"write",
		"watches",
		"leases",
		"conns",
		"size",
		"refused",
	)
	minor := []string{
		"leases", "conns", "watches", "in/s", "out/s", "size", "read", "write", "refused", "reads/s", "writes/s",
	}
	t.Minor(slices.DeleteFunc(minor, func(head string) bool {
		return slices.Contains(topColumnsOfOrder[order], head)
	})...)
	for _, k := range keyspaces {
		l := k.Usage.Recent
		t.Row(
			k.Name,
			perSecond(l.Reads),
			fmt.Sprintf("%.1f", k.WritesPerSecond),
			bytesPerSecond(l.ReceivedBytes),
			bytesPerSecond(l.SentBytes),
			meanTime(l.ReadUS, l.Reads),
			meanTime(l.WriteUS, l.Writes),
			k.Watches,
			k.Leases,
			k.Usage.Connections,
			progress.Size(k.SizeBytes),
			refusalsByLimit(k.Usage.Refused),
		)
	}
	return t
}

// shownKeyspace is the JSON form of keyspace show.
type shownKeyspace struct {
	protocol.KeyspaceStatus
	Leader    wire.NodeID              `json:"leader,string"`
	Replicas  []protocol.ReplicaStatus `json:"replicas"`
	Space     shownSpace               `json:"space"`
	WriteRate ops.WriteRate            `json:"write_rate,omitzero"`
	Callers   diagnose.Report          `json:"callers,omitzero"`
	Connect   []ops.Snippet            `json:"connect,omitzero"`
}

// keyspaceShow prints all that is known about one keyspace, in sections. A section with nothing to
// say is left out.
func keyspaceShow(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	name := shell.ReadKeyspaceNames(s, 1)[0]
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		k, group, err := c.ShowKeyspace(ctx, name)
		if err != nil {
			return err
		}
		// Clients written in Lua print a revision with too many digits inexactly. Warn of that
		// after the rest of the output.
		if revisions.Long(k.Revision) {
			defer sh.PrintNotes([]string{revisions.Warning})
		}

		// The diagnosis says what takes the keyspace's space, and who calls it. link has details if
		// the keyspace follows a source in another cluster.
		diagnosis, answered := fetchDiagnosis(c, name)
		link := linkDetails(c, k)
		if err := c.BaseCtx.Err(); err != nil {
			return err
		}

		space := withCompactCommand(diagnosis.Space, name, s)
		// space.Node is the node that has analyzed the keyspace's use of space, or 0 if none has.
		// Prefer its figures: they are newer than those in k, and the printed size must equal the
		// sum of its printed parts.
		if space.Node != 0 {
			k.SizeBytes = space.LiveBytes + space.HistoryBytes
			k.Revision = space.Revision
			k.Keys = space.Keys
		}

		declared := declarationFor(c, k, space)
		parts := []string{
			keyspaceFacts(sh, k, space, diagnosis.WriteRate, fetchSettings(c, name), backupUnknown(c, k)).String(),
			leaderAdvice(k),
			obstacleAdvice(k, declared),
			writeRateAdvice(name, diagnosis.WriteRate),
			linkSection(k, link),
			space.prefixSection(sh),
			space.advice(k, declared),
			sh.FormatTable(loadTable(k)),
		}
		if answered {
			callers := &diagnosis.Callers
			parts = append(parts, clientSection(sh, callers), slowSection(sh, callers), expiringSection(sh, callers))
		}

		parts = slices.DeleteFunc(parts, func(part string) bool { return part == "" })
		parts = append(parts, sh.FormatTable(replicaTable(group)))
		if k.History != nil && len(k.History.Events) > 0 {
			t := shell.NewTable("when", "event")
			for _, e := range k.History.Events {
				t.Row(time.UnixMilli(e.UnixMS).Format(time.DateTime), e.Text)
			}
			parts = append(parts, t.String())
		}

		var snippets []ops.Snippet
		// Without a leader or clients, the advice above matters more than how to connect.
		if k.State != protocol.GroupLeaderless && serving.OfStage(k) == serving.None {
			snippets = fetchSnippets(c, ops.ConnectRequest{Keyspace: name})
		}
		text := strings.TrimSuffix(strings.Join(append(parts, connectSection(name, snippets)), "\n\n"), "\n\n")
		return sh.Show(c.Mode, text, shownKeyspace{
			KeyspaceStatus: k,
			Leader:         group.Leader,
			Replicas:       group.Replicas,
			Space:          space,
			WriteRate:      diagnosis.WriteRate,
			Callers:        diagnosis.Callers,
			Connect:        snippets,
		})
	})
}

// backupUnknown reports whether the state of k's backup is unknown. Only a keyspace's leader
// reports that state. So it is unknown if k has no known leader, unless the cluster is known to
// have no backup at all.
func backupUnknown(c connect.Connection, k protocol.KeyspaceStatus) bool {
	if k.State != protocol.GroupLeaderless && k.State != protocol.GroupElecting && k.State != protocol.GroupUnknown {
		return false
	}
	// Use a short timeout, because group 0, which has the settings, may have no leader either.
	ctx, cancel := context.WithTimeout(c.BaseCtx, time.Second)
	defer cancel()
	settings, err := c.BackupSettings(ctx)
	return err != nil || !settings.IsZero()
}

// fetchSettings returns the settings of a keyspace, or none if they cannot be read. Its timeout is
// short, because group 0 may have no leader.
func fetchSettings(c connect.Connection, name string) map[string]string {
	if c.Mode == "json" {
		return nil // Only the text shows them.
	}
	ctx, cancel := context.WithTimeout(c.BaseCtx, time.Second)
	defer cancel()
	values, _ := c.KeyspaceSettings(ctx, name)
	return values
}

// addRequestLimits adds a row to t for each limit on requests that is set among a keyspace's
// settings.
func addRequestLimits(t *shell.Table, values map[string]string) {
	for _, name := range []string{settings.TxnOps, settings.RequestBytes} {
		if value, known := values[name]; known && value != settings.Keyspace.Find(name).Default() {
			t.Row(name, value)
		}
	}
}

// leaderAdvice tells the operator what to do about a keyspace without a leader. It returns "" for
// any other keyspace.
func leaderAdvice(k protocol.KeyspaceStatus) string {
	if k.State != protocol.GroupLeaderless {
		return ""
	}
	return "Without a leader, the keyspace takes no writes. `flotilla status` names the cause and the nodes.\n" +
		"Start the nodes that are down, which loses nothing; " + findings.CutOffCaution + ".\n" +
		"If they are gone for good:\n  flotilla cluster recover --gone IDS"
}

// stateText describes the state of k. A keyspace at its quota is "full", even though its Raft group
// is ok.
func stateText(sh *shell.Shell, k protocol.KeyspaceStatus) string {
	if k.State == protocol.GroupOK && k.Alarm == "NOSPACE" {
		return "full (alarm NOSPACE): puts fail, reads and deletes work"
	}
	return strings.TrimSpace(StateCell(sh, k.State) + " " + k.Alarm)
}

// obstacleAdvice says why clients cannot read and write, and what to do about it. It returns "" if
// there is no obstacle, or if the section on the leader, the link or the space explains it.
func obstacleAdvice(k protocol.KeyspaceStatus, declared catalog.Standby) string {
	o := serving.Check(k)
	if ofStage := serving.OfStage(k); o == serving.Suspended && ofStage != serving.None {
		return "The keyspace " + ofStage.Text + ".\nNext: " + ofStage.Next.For(k.Name).String()
	}
	if !slices.Contains(
		[]serving.Obstacle{serving.Stuck, serving.Suspended, serving.Fenced, serving.Alarmed, serving.DisksFull},
		o,
	) {
		return ""
	}
	subject := []advice.Keyspace{{Name: k.Name, Link: k.Link}}
	next := advice.Split(declared, kindOfState[k.State], o.Next, subject)[0].Next
	return "The keyspace " + o.Text + ".\nNext: " + next.String()
}

// kindOfState has the findings for those states of a keyspace whose advice differs at a standby.
var kindOfState = map[string]*findings.Kind{
	protocol.GroupSuspended: findings.KeyspaceSuspended,
	protocol.GroupFenced:    findings.KeyspaceFenced,
}

// declarationFor returns the declaration of the standby, if the advice about k depends on it. It
// is zero if the request fails.
func declarationFor(c connect.Connection, k protocol.KeyspaceStatus, space shownSpace) catalog.Standby {
	isFullFollower := k.Link != nil && space.isFilledByLiveData(k)
	if kindOfState[k.State] == nil && !isFullFollower {
		return catalog.Standby{}
	}
	ctx, cancel := context.WithTimeout(c.BaseCtx, min(c.Timeout, connect.CostTimeout))
	defer cancel()
	plan, _ := ops.ShowStandby.Call(ctx, c, ops.StandbyRequest{Cached: true})
	return plan.Declared
}

// keyspaceFacts returns the first table of keyspace show.
func keyspaceFacts(
	sh *shell.Shell,
	k protocol.KeyspaceStatus,
	space shownSpace,
	rate ops.WriteRate,
	values map[string]string,
	backupUnknown bool,
) *shell.Table {
	t := &shell.Table{}
	t.Row("keyspace", fmt.Sprintf("%s, group %d", k.Name, k.Group))
	t.Row("state", stateText(sh, k))
	if isKnownSetAside(k) {
		t.Row("stage", serving.DescribeStage(k))
	}
	if k.FormerName != "" {
		t.Row("former name", k.FormerName)
	}
	// The sizes and counts are known only if a replica has reported them.
	if k.Measured {
		t.Row("size", fmt.Sprintf(
			"%s of %s (%.0f%%)",
			progress.Size(k.SizeBytes),
			progress.Size(k.QuotaBytes),
			100*survey.QuotaUsed(k),
		))
		space.addFacts(t)
		t.Row("keys", fmt.Sprintf("%d, at revision %d", k.Keys, k.Revision))
		t.Row("leases", k.Leases)
	}

	t.Row("watches", k.Watches)
	t.Row("connections", k.Usage.Connections)
	addWriteRate(t, k, rate)
	addRequestLimits(t, values)
	t.Row("refused", refusalsByLimit(k.Usage.Refused))
	switch b := k.Backup; {
	case b != nil:
		text := fmt.Sprintf("%s, has revision %d", backupState(k), b.Revision)
		if !b.Shipped.IsZero() {
			text += ", last shipped " + b.Shipped.Local().Format(time.DateTime)
		}
		// Whole is when an audit last found the backup complete.
		if !b.Whole.IsZero() {
			text += ", last seen whole " + b.Whole.Local().Format(time.DateTime)
		} else {
			text += ", not yet confirmed complete by an audit"
		}
		t.Row("backup", strings.TrimSuffix(text+": "+b.Error, ": "))
	case backupUnknown:
		t.Row("backup", "not known without a leader")
	default:
		t.Row("backup", "none")
	}
	return t
}

// loadTable returns a table with the load of the last ten seconds in figures, and that of the last
// two minutes as bars.
func loadTable(k protocol.KeyspaceStatus) *shell.Table {
	l := k.Usage.Recent
	t := shell.NewTable("last 10s", "per second", "mean", "slowest", "last 2m").Minor("last 2m", "slowest")
	bars := func(figure func(protocol.Load) int64) string {
		if k.History == nil {
			return ""
		}
		var sums []int64
		// Each bar covers two steps of the history. A last step without a partner counts twice, so
		// that its bar has the same scale.
		for pair := range slices.Chunk(k.History.Steps, 2) {
			sums = append(sums, figure(pair[0])+figure(pair[len(pair)-1]))
		}
		return sparkline(sums)
	}
	// meanTime also formats the slowest request, with a count of 1. The count is 0 if there was no
	// request, which gives a dash.
	t.Row("reads", perSecond(l.Reads), meanTime(l.ReadUS, l.Reads), meanTime(l.SlowestReadUS, min(l.Reads, 1)),
		bars(func(l protocol.Load) int64 { return l.Reads }))
	t.Row("writes", perSecond(l.Writes), meanTime(l.WriteUS, l.Writes), meanTime(l.SlowestWriteUS, min(l.Writes, 1)),
		bars(func(l protocol.Load) int64 { return l.Writes }))
	t.Row(
		"received",
		bytesPerSecond(l.ReceivedBytes),
		"",
		"",
		bars(func(l protocol.Load) int64 { return l.ReceivedBytes }),
	)
	t.Row("sent", bytesPerSecond(l.SentBytes), "", "", bars(func(l protocol.Load) int64 {
		return l.SentBytes
	}))
	t.Row("refusals", perSecond(l.Refusals), "", "", bars(func(l protocol.Load) int64 {
		return l.Refusals
	}))
	return t
}

// sparkline draws a bar for each value. Only zero gets the lowest bar.
func sparkline(values []int64) string {
	levels := []rune("▁▂▃▄▅▆▇█")
	top := float64(slices.Max(append([]int64{1}, values...)))
	var line []rune
	for _, v := range values {
		level := 0
		if v > 0 {
			// Scale the value to the levels from 1 to the highest.
			level = 1 + int(float64(v)/top*float64(len(levels)-2))
		}
		line = append(line, levels[level])
	}
	return string(line)
}

func replicaTable(g protocol.GroupStatus) *shell.Table {
	t := shell.NewTable("node", "role", "state", "applied", "lag").Minor("applied")
	for _, r := range g.Replicas {
		role := "voter"
		if r.Node == g.Leader {
			role = "leader"
		} else if slices.Contains(g.Learners, r.Node) {
			role = "learner"
		}
		t.Row(r.Node, role, strings.TrimSuffix(r.State+": "+r.Reason, ": "), r.Applied, r.Lag)
	}
	return t
}
