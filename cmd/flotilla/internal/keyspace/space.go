package keyspace

import (
	"context"
	"fmt"
	"math"
	"strconv"
	"strings"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/advice"
	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/tenant/retention"
	"flotilla/internal/util/phrase"
	"flotilla/internal/util/textutil"

	"github.com/urfave/cli/v2"
)

// This file has the command "keyspace compact", and the parts of "keyspace show" that are about
// space. A keyspace's size has two parts. The history is the old versions of keys, which a
// compaction would free. The live data is what a compaction would leave.

// compactCommand returns "flotilla keyspace compact".
func compactCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name:      "compact",
		ArgsUsage: "NAME",
		Usage:     "discard old revisions to free space; works even at the quota",
		Flags: connect.Flags(
			cmdline.Text("revision", "", "discard the history before revision `N` (default: the current revision)"),
			shell.YesFlag(),
		),
		Action: sh.Action(keyspaceCompact),
	}
}

func keyspaceCompact(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	q := ops.CompactRequest{Keyspace: shell.ReadKeyspaceNames(s, 1)[0]}
	before := "the current revision"
	if s.Given("revision") {
		q.Revision = int64(s.Number("revision", 1, math.MaxInt64))
		before = fmt.Sprint("revision ", q.Revision)
	}

	loss := shell.Loss{
		Question: "Compact keyspace " + q.Keyspace + "?",
		Yes:      s.On("yes"),
		Costs: []string{
			"the history before " + before +
				" can no longer be read or copied, and watchers that are further behind must list again",
		},
	}
	return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
		err := c.About(sh, loss.Yes, q.Keyspace)
		if err != nil {
			return err
		}
		return c.ConfirmAndRun(sh, loss, func(ctx context.Context) error {
			done, err := ops.Compact.Call(ctx, c, q)
			if err != nil {
				return err
			}
			// The warning is deferred so that it appears after the result.
			if done.NoSpace {
				defer sh.Warn([]string{
					"the alarm NOSPACE is still raised: delete keys and compact again, or raise the quota with `flotilla keyspace quota`",
				})
			}
			message := fmt.Sprintf("keyspace %s is compacted at revision %d: %s freed, %s of %s used",
				q.Keyspace, done.Compacted, progress.Size(done.FreedBytes), progress.Size(done.SizeBytes),
				progress.Size(done.QuotaBytes))
			return sh.Show(c.Mode, message, struct {
				Name string `json:"name"`
				ops.Compaction
			}{q.Keyspace, done})
		})
	})
}

// fetchDiagnosis asks the cluster how a keyspace's space is used, and who calls the keyspace. While
// the node is still counting the sizes of key prefixes (Pending), it asks again until --timeout.
//
// If the first request fails, answered is false and d.Space.Problem has the error. The error is not
// returned, because the rest of "keyspace show" is still useful. If a later request fails, the last
// answer is returned.
func fetchDiagnosis(c connect.Connection, name string) (d ops.Diagnosis, answered bool) {
	ctx, cancel := c.OperationContext()
	defer cancel()
	// The loop needs no sleep, because the node waits a while for the count before it answers with
	// Pending.
	for !answered || d.Space.Pending {
		next, err := ops.Diagnose.Call(ctx, c, ops.KeyspaceRequest{Keyspace: name})
		if err != nil {
			if !answered {
				d.Space.Problem = err.Error()
			}
			break
		}
		d, answered = next, true
	}
	return d, answered
}

// shownSpace is the part of "keyspace show" that says what a keyspace's size consists of.
type shownSpace struct {
	ops.Space
	// CompactCommand is a command line that frees the history, or "" if there is no history.
	CompactCommand string `json:"compact_command,omitzero"`
}

// withCompactCommand returns space together with the command line that frees the history. The
// command repeats the flags that chose the cluster, so that it can be pasted into the same shell.
// It omits those that come from the environment (Inherited), which that shell still has.
func withCompactCommand(space ops.Space, name string, s *cmdline.Settings) shownSpace {
	if space.HistoryBytes == 0 {
		return shownSpace{Space: space}
	}
	command := textutil.Command{"flotilla", "keyspace", "compact", name, "--revision", fmt.Sprint(space.Revision)}
	for _, flag := range []string{"endpoints", "tls-dir"} {
		if s.Given(flag) && !s.Inherited(s.Find(flag)) {
			command = append(command, "--"+flag, s.Text(flag))
		}
	}
	return shownSpace{Space: space, CompactCommand: command.String()}
}

// addFacts adds the rows about live data, history and automatic compaction to t, the first table of
// "keyspace show".
func (s shownSpace) addFacts(t *shell.Table) {
	// Node is the node whose replica has measured the size, or 0 if none has.
	if s.Node == 0 {
		return
	}
	since := "never compacted"
	if s.Compacted > 0 {
		since = fmt.Sprint("since revision ", s.Compacted)
	}

	t.Row("live data", progress.Size(s.LiveBytes))
	t.Row("history", progress.Size(s.HistoryBytes)+", "+since)
	// Retention is the setting by which the keyspace is compacted automatically. Its Source says
	// where it was set, and Keeps describes it in words.
	source := "set for the " + s.Retention.Source
	fromFlags := s.Retention.Source == string(retention.FromFlags)
	if fromFlags && s.Retention.Value == "off" {
		source = "not set"
	} else if fromFlags {
		source = fmt.Sprint("set by --etcd-auto-compaction-retention at node ", s.Node)
	}

	keeps := s.Retention.Keeps
	if p, err := retention.Parse(s.Retention.Value); err == nil && p.Revisions > 0 {
		keeps = "at least " + keeps + "; compacts every 5m, sooner near the quota"
	}
	t.Row("compaction", fmt.Sprintf("%s (%s): keeps %s", retention.WithUnit(s.Retention.Value), source, keeps))
}

// advice returns text that tells the operator how to free space, or "" if there is nothing
// to advise.
func (s shownSpace) advice(k protocol.KeyspaceStatus, declared catalog.Standby) string {
	subject := []advice.Keyspace{{Name: k.Name, Link: k.Link}}
	raise := phrase.Next("free_quota", "delete keys and then compact, or raise it with `flotilla keyspace quota`")
	next := advice.Split(declared, findings.KeyspaceFilling, raise, subject)[0].Next

	var lines []string
	if s.CompactCommand != "" {
		lines = append(lines, fmt.Sprintf("A compaction would free %s (%s of the size):",
			progress.Size(s.HistoryBytes), percent(s.HistoryBytes, s.HistoryBytes+s.LiveBytes)),
			"  "+s.CompactCommand)
	}
	if s.isFilledByLiveData(k) {
		lines = append(lines, "Live data alone takes "+percent(s.LiveBytes, k.QuotaBytes)+
			" of the quota: "+next.String()+".")
	}
	return strings.Join(lines, "\n")
}

// isFilledByLiveData reports whether live data alone takes 80% of k's quota or more. A compaction
// cannot free much of the quota then.
func (s shownSpace) isFilledByLiveData(k protocol.KeyspaceStatus) bool {
	return k.QuotaBytes > 0 && s.LiveBytes >= k.QuotaBytes/5*4
}

func percent(part, whole int64) string {
	return fmt.Sprintf("%.0f%%", 100*float64(part)/float64(max(whole, 1)))
}

// prefixSection returns a table of the largest key prefixes, followed by notes on how exact its
// figures are. They are Estimated if they come from a sample of the keys, and Provisional if a
// later count can improve that estimate.
func (s shownSpace) prefixSection(sh *shell.Shell) string {
	prefixes, approxMark := s.Prefixes, ""
	if prefixes.Estimated {
		approxMark = "~"
	}

	t := shell.NewTable("largest prefixes", "share", "size", "live", "history", "keys", "old versions")
	t.Minor("old versions", "keys", "live", "history", "share")
	// rest is the size outside the listed prefixes. The rows form a tree: /a/b/ at depth 1 is a
	// part of /a/ at depth 0. So only the rows of depth 0 are subtracted.
	rest := prefixes.TotalBytes
	for _, r := range prefixes.Rows {
		t.Row(strings.Repeat("  ", int(r.Depth))+prefixText(r), approxMark+percent(r.Bytes(), prefixes.TotalBytes),
			progress.Size(r.Bytes()), progress.Size(r.LiveBytes), progress.Size(r.HistoryBytes), r.Keys, r.Versions)
		if r.Depth == 0 {
			rest -= r.Bytes()
		}
	}

	var lines []string
	if t.HasRows() {
		// Show the rest if it is at least 1%.
		if rest*100 >= prefixes.TotalBytes {
			t.Row("(all others)", approxMark+percent(rest, prefixes.TotalBytes), progress.Size(rest))
		}
		lines = append(lines, sh.FormatTable(t))
	} else if prefixes.TotalBytes > 0 && !prefixes.Provisional {
		lines = append(lines, "The keys are spread evenly: no prefix has 1% of the size.")
	}
	if prefixes.Estimated {
		lines = append(lines, fmt.Sprintf("Estimated from a random sample of the whole keyspace, at revision %d.",
			prefixes.Revision))
	} else if prefixes.TotalBytes > 0 && prefixes.Revision != s.Revision {
		lines = append(lines, fmt.Sprintf("Counted at revision %d.", prefixes.Revision))
	}

	if prefixes.Provisional {
		lines = append(lines, "The estimate is rough until the last compaction has finished on disk: ask again in a minute.")
	}
	if s.Pending {
		lines = append(lines, "The prefixes are still being counted: run this again, or give a longer --timeout.")
	}
	if s.Problem != "" {
		lines = append(lines, "Some details are missing: "+escape.Line(s.Problem))
	}
	return strings.Join(lines, "\n")
}

// prefixText returns the first column of a row. It quotes a prefix that could be misread, such as
// one with spaces or bytes that are not text. A row for a single key is marked as such. If that row
// counts no keys, the key was deleted and only its history is left.
func prefixText(r diagnose.PrefixRow) string {
	text := string(r.Prefix)
	if quoted := strconv.Quote(text); quoted != `"`+text+`"` || strings.Contains(text, " ") {
		text = quoted
	}
	switch {
	case !r.SingleKey:
		return text
	case r.Keys == 0:
		return text + " (deleted key)"
	}
	return text + " (key)"
}
