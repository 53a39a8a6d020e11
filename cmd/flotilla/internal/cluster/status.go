package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/keyspace"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/status/causes"
	"flotilla/internal/admin/status/findings"
	"flotilla/raft/wire"

	"github.com/urfave/cli/v2"
)

// StatusCommand returns "flotilla status".
//
// The node that answers surveys all nodes, and adds a verdict on the cluster's health and a list of
// findings. The command prints that status in one of two forms, each as text or as JSON:
//   - The full form has tables of all nodes, groups and keyspaces. It is the default in a pipe.
//   - The short form is one screen, which begins with the causes of the findings. It is the default
//     for text on a terminal.
func StatusCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name: "status", Usage: "show whether the cluster is healthy, and what to do if not",
		Flags: connect.Flags(
			cmdline.Toggle("full", "list every node, group, keyspace and finding; the default in a pipe"),
			cmdline.Toggle("short", "print one screen that begins with the cause; the default on a terminal"),
		),
		Action: cmdline.Action(func(ctx context.Context, s *cmdline.Settings) error {
			full := s.On("full")
			short := s.On("short")
			outputGiven := s.Given("output")
			if full && short {
				s.Refuse("give --full or --short, not both")
			}

			return withStatus(ctx, sh, s, func(c connect.Connection, st client.Status) error {
				// JSON is the default in a pipe, but --short prints text there unless -o asks
				// for JSON.
				json := c.Mode == "json" && (outputGiven || !short)
				shortByDefault := sh.Terminal && !full && !json
				// The short form needs a verdict. A node that has not surveyed the cluster gives
				// none.
				form := statusForm{json: json, short: st.Verdict != "" && (short || shortByDefault)}
				form.fullGiven = full
				return form.print(sh, st)
			})
		}),
	}
}

// statusForm is one of the four ways to print the status: short or full, as JSON or as text.
type statusForm struct {
	short, json bool
	// fullGiven says that the user has asked for everything, with --full.
	fullGiven bool
}

func (f statusForm) print(sh *shell.Shell, st client.Status) error {
	// Scripts read the text in a pipe by its lines, so by default it gains none for the paths.
	if !sh.Terminal && !f.json && !f.fullGiven {
		st.Paths = nil
	}

	if f.short {
		if f.json {
			return shell.PrintJSON(sh.Out, shortStatus{
				Verdict:  st.Verdict,
				Summary:  st.Summary,
				Overview: causes.Of(&st),
			})
		}
		_, err := fmt.Fprintln(sh.Out, screen(sh, &st))
		return err
	}

	noteIfStale(sh, &st)
	if f.json {
		return shell.PrintJSON(sh.Out, st)
	}
	return printStatus(sh, &st)
}

// shortStatus is the JSON form of status --short.
type shortStatus struct {
	Verdict string           `json:"verdict"`
	Summary protocol.Summary `json:"summary"`
	causes.Overview
}

// statusAction returns the action for a command that prints a part of the status. The action
// fetches the status, warns if it may be out of date, and passes it to show.
func statusAction(
	sh *shell.Shell,
	show func(connect.Connection, client.Status) error,
) func(context.Context, *cmdline.Settings) error {
	return func(ctx context.Context, s *cmdline.Settings) error {
		return withStatus(ctx, sh, s, func(c connect.Connection, st client.Status) error {
			noteIfStale(sh, &st)
			return show(c, st)
		})
	}
}

// withStatus fetches the status and passes it to show. If no node answers, it adds advice on
// recovering from a disaster to the error.
func withStatus(
	ctx context.Context,
	sh *shell.Shell,
	s *cmdline.Settings,
	show func(connect.Connection, client.Status) error,
) error {
	return connect.WithEndpoints(ctx, sh, s, func(ctx context.Context, c connect.Connection, cfg client.Config) error {
		st, err := client.StatusOf(ctx, cfg)
		if errors.Is(err, client.ErrUnavailable) && !errors.Is(err, client.ErrOldNode) {
			failed := exit.Classify(err)
			failed.Hint = strings.TrimPrefix(
				failed.Hint+"; if all nodes are lost for good, use flotilla cluster restore", "; ",
			)
			if release := shell.ChartRelease(); release != "" {
				failed.Hint = "see this pod's log, and ask another pod; " + release.DisasterAdvice()
			}
			return failed
		} else if err != nil {
			return err
		}
		// ChartRelease is empty unless this command runs in a pod of the Helm chart. In such a pod,
		// replace the findings' advice by the steps that apply to the chart.
		adviseChart(shell.ChartRelease(), st.Findings)
		return show(c, st)
	})
}

// noteIfStale prints a warning if the node that has answered knows no leader of group 0.
func noteIfStale(sh *shell.Shell, st *client.Status) {
	if !st.Led() {
		fmt.Fprintf(sh.Err, "flotilla: node %d knows no leader of group 0: what it says may be out of date\n", st.Node)
	}
}

// printStatus prints the full form of the status. The verdict comes last, for two reasons. It then
// stays visible on a terminal. And its length varies, while scripts expect a fixed number of lines
// above the tables.
func printStatus(sh *shell.Shell, st *client.Status) error {
	head := fmt.Sprintf("cluster %s (%s), epoch %d, as node %d sees it", st.Cluster, st.ClusterID, st.Epoch, st.Node)
	parts := slices.Concat(
		[]string{head, sh.FormatTable(nodeTable(sh, st.Nodes)), sh.FormatTable(groupTable(sh, st.Node, st.Groups))},
		keyspaceParts(sh, st),
		transferParts(sh, st),
		pathParts(st.Paths),
		[]string{verdictText(st)},
	)
	_, err := fmt.Fprintln(sh.Out, strings.Join(parts, "\n\n"))
	return err
}

// keyspaceParts returns two paragraphs for the status: the totals of the keyspaces, and their
// table. It returns nil if there are no keyspaces.
func keyspaceParts(sh *shell.Shell, st *client.Status) []string {
	all := st.KeyspaceTotals
	if all.Count == 0 {
		return nil
	}
	totals := fmt.Sprintf("keyspaces: %d, size: %s, writes/s: %.1f, watches: %d",
		all.Count, progress.Size(all.SizeBytes), all.WritesPerSecond, all.Watches)
	table := keyspace.WithStages(keyspace.WithLinks(keyspace.Table(sh, st.Keyspaces), st.Keyspaces), st.Keyspaces)
	text := sh.FormatTable(table)
	if more := all.Count - int64(len(st.Keyspaces)); more > 0 {
		text += fmt.Sprintf("\nand %d more: flotilla keyspace list", more)
	}
	return []string{totals, text}
}

func verdictText(st *client.Status) string {
	if st.Verdict == "" {
		return fmt.Sprintf("no verdict: node %d did not finish its survey of the cluster in time", st.Node)
	}
	n := st.Summary
	var text strings.Builder
	fmt.Fprintf(&text, "%s: %d of %d nodes up, %d of %d groups led, %d short of replicas",
		st.Verdict, n.NodesUp, n.Nodes, n.GroupsLed, n.Groups, n.GroupsShort)
	for _, f := range st.Findings {
		fmt.Fprintf(&text, "\n  %-8s %s", f.Level, f.Text)
		if f.Next != "" {
			fmt.Fprintf(&text, "\n  %-8s next: %s", "", f.Next)
		}
		if findings.Runbook(f.Code) != "" {
			fmt.Fprintf(&text, "\n  %-8s help: flotilla explain %s", "", f.Code)
		}
	}
	return text.String()
}

// nodeTable lists the nodes. Like groupTable, it shows some columns only on a terminal. Scripts
// read the last column to the end of the line, so they would misread columns that were added
// after it.
//
// shell.Columns(wanted, cells, extra...) returns cells, with extra appended if wanted is true.
func nodeTable(sh *shell.Shell, nodes []client.NodeStatus) *shell.Table {
	zoned := slices.ContainsFunc(nodes, func(n client.NodeStatus) bool { return n.Zone != "" })
	headings := shell.Columns(zoned, []string{"node", "address", "state", "replicas", "leads", "version"}, "zone")
	t := shell.NewTable(shell.Columns(sh.Terminal, headings, "disk used", "disk free", "certificate until")...)
	t.Minor("certificate until", "disk used", "version", "replicas", "leads", "disk free", "zone")
	for _, n := range nodes {
		used, free := diskCells(n)
		until := "-"
		if n.Report != nil {
			until = n.Report.CertificateExpires.Format(time.DateOnly)
		}
		cells := shell.Columns[any](
			zoned,
			[]any{n.ID, n.Address, n.State, n.Replicas, n.Leads, shell.OrDash(n.Version)},
			shell.OrDash(n.Zone),
		)
		t.Row(shell.Columns[any](sh.Terminal, cells, used, free, until)...)
	}
	return t
}

func diskCells(n client.NodeStatus) (used, free string) {
	switch r := n.Report; {
	case r == nil:
		return "-", "-"
	case r.DiskFreeBytes < 0:
		// The free space is unknown.
		return progress.Size(r.DiskUsedBytes), "-"
	default:
		return progress.Size(r.DiskUsedBytes), progress.Size(r.DiskFreeBytes)
	}
}

// groupTable lists the groups. self is the node that has answered. A dash marks a value that no
// replica has reported.
func groupTable(sh *shell.Shell, self wire.NodeID, groups []client.GroupStatus) *shell.Table {
	hasKeyspaces := sh.Terminal && slices.ContainsFunc(groups, func(g client.GroupStatus) bool { return g.Keyspace != "" })
	// A name may contain spaces, so its column comes last.
	hasNames := slices.ContainsFunc(groups, func(g client.GroupStatus) bool { return g.Name != "" })
	headings := shell.Columns(
		sh.Terminal,
		[]string{"group", "leader", "term", "commit", "applied", "voters", "learners", "moving to"},
		"lag",
		"state",
	)
	headings = shell.Columns(hasKeyspaces, headings, "keyspace")
	t := shell.NewTable(shell.Columns(hasNames, headings, "name")...)
	t.MinorIfBlank("moving to", "learners").Minor("applied", "term", "commit", "lag", "learners", "voters")
	for _, g := range groups {
		leader := "none"
		if g.Leader != 0 {
			leader = g.Leader.String()
		}

		var term, commit, applied any = g.Term, g.Commit, g.Applied
		// A term of 0 at a node without a replica means that no replica has reported on the group.
		// The leader is then unknown too, unless the group is known to have none.
		if !hasReplicaOn(g, self) && g.Term == 0 {
			term, commit, applied = "-", "-", "-"
			if g.Leader == 0 && g.State != protocol.GroupLeaderless {
				leader = "-"
			}
		}

		state := keyspace.StateCell(sh, g.State)
		// VotersDue is how many voters the group should have, and Short is how many of them
		// it lacks.
		if g.Short > 0 {
			state += fmt.Sprintf(" (%d of %d voters)", g.VotersDue-g.Short, g.VotersDue)
		}

		cells := shell.Columns[any](
			sh.Terminal,
			[]any{
				g.ID, leader, term, commit, applied, shell.FormatList(g.Voters),
				shell.FormatList(g.Learners), movingTo(g),
			},
			shell.FormatList(lags(g)),
			state,
		)
		cells = shell.Columns[any](hasKeyspaces, cells, shell.OrDash(g.Keyspace))
		t.Row(shell.Columns[any](hasNames, cells, shell.OrDash(g.Name))...)
	}
	return t
}

// lags returns one value for each replica of g. That is its lag if it is ok or lagging, and
// otherwise its state. A replica that has applied nothing shows its state too, because a restored
// log begins at an index that says nothing about its length.
func lags(g client.GroupStatus) (cells []any) {
	for _, r := range g.Replicas {
		if r.State == protocol.ReplicaOK || (r.State == protocol.ReplicaLagging && r.Applied > 0) {
			cells = append(cells, r.Lag)
		} else {
			cells = append(cells, r.State)
		}
	}
	return cells
}

// transferParts returns a title and a table for the snapshot transfers of the node that answered,
// and the same for transfers between other nodes.
func transferParts(sh *shell.Shell, st *client.Status) (parts []string) {
	heads := []string{"group", "snapshot", "way", "progress"}
	own := shell.NewTable(heads...).Minor("snapshot")
	others := shell.NewTable(heads...).Minor("snapshot")
	nameOf := st.Names()
	for _, x := range st.Transfers {
		direction := "from node "
		if x.Direction == "out" {
			direction = "to node "
		}
		addTransfer(own, x, nameOf(x.Group), direction+x.Peer.String())
	}

	for _, x := range st.AllTransfers {
		// x.Node has reported the transfer, and x.Direction is from its point of view.
		from, to := x.Peer, x.Node
		if x.Direction == "out" {
			from, to = to, from
		}
		if from != st.Node && to != st.Node {
			addTransfer(others, x.TransferStatus, nameOf(x.Group), fmt.Sprintf("node %d to %d", from, to))
		}
	}
	if own.HasRows() {
		parts = append(parts, fmt.Sprintf("snapshots that node %d sends and receives", st.Node), sh.FormatTable(own))
	}
	if others.HasRows() {
		parts = append(parts, "snapshots between other nodes", sh.FormatTable(others))
	}
	return parts
}

func addTransfer(t *shell.Table, x client.TransferStatus, keyspace, direction string) {
	// A transfer can resume an earlier attempt, which has moved BytesBefore. The rate counts only
	// the bytes of this attempt.
	moved := int64(x.BytesDone - x.BytesBefore)
	took := time.Duration(x.ElapsedMS) * time.Millisecond
	t.Row(
		shell.GroupLabel(x.Group, keyspace),
		x.Index,
		direction,
		progress.Bar(int64(x.BytesDone), int64(x.BytesTotal), moved, took),
	)
}

// movingTo lists the nodes that a group is moving to, or returns "-" if it is not moving.
func movingTo(g client.GroupStatus) string {
	if !g.Moving {
		return "-"
	}
	if len(g.WantedLearners) > 0 {
		return shell.FormatList(g.WantedVoters) + " and learners " + shell.FormatList(g.WantedLearners)
	}
	return shell.FormatList(g.WantedVoters)
}
