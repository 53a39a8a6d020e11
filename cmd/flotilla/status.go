package main

import (
	"context"
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/raft/wire"
	"flotilla/server/survey"
)

func statusCommand(sh *shell) *cli.Command {
	return &cli.Command{
		Name: "status", Usage: "show the cluster's health, nodes and groups", Flags: clientFlags(),
		Action: action(statusAction(sh, func(c connection, st client.Status) error {
			if c.mode == "json" {
				return printJSON(sh.out, st)
			}
			return printStatus(sh, &st)
		})),
	}
}

// statusAction returns an action that fetches the status and passes it to show.
func statusAction(sh *shell, show func(connection, client.Status) error) func(context.Context, *settings) error {
	return func(ctx context.Context, s *settings) error {
		return withEndpoints(ctx, sh, s, func(ctx context.Context, c connection, cfg client.Config) error {
			st, err := client.StatusOf(ctx, cfg)
			if err != nil {
				return err
			}
			if !st.Led() {
				fmt.Fprintf(sh.err, "flotilla: node %d knows no leader of group 0: what it says may be out of date\n", st.Node)
			}
			return show(c, st)
		})
	}
}

// eachOr prints one JSON object a line, or what table prints.
func eachOr[T any](sh *shell, mode string, rows []T, table func() error) error {
	if mode != "json" {
		return table()
	}
	for _, r := range rows {
		if err := printJSON(sh.out, r); err != nil {
			return err
		}
	}
	return nil
}

// printStatus gives a terminal the verdict first. Elsewhere the verdict comes last, because scripts count the lines above the tables.
func printStatus(sh *shell, st *client.Status) error {
	fmt.Fprintf(sh.out, "cluster %s (%s), epoch %d, as node %d sees it\n", st.Cluster, st.ClusterID, st.Epoch, st.Node)
	if sh.terminal {
		printVerdict(sh, st)
		return printTables(sh, st)
	}
	if err := printTables(sh, st); err != nil {
		return err
	}
	fmt.Fprintln(sh.out)
	printVerdict(sh, st)
	return nil
}

func printTables(sh *shell, st *client.Status) error {
	fmt.Fprintln(sh.out)
	if err := printNodes(sh, st.Nodes); err != nil {
		return err
	}
	fmt.Fprintln(sh.out)
	groups := st.Groups
	if sh.terminal && st.Verdict != "" && len(groups) > groupsShown {
		groups = survey.WorstFirst(groups, groupsShown)
	}
	if err := printGroups(sh, st.Node, groups); err != nil {
		return err
	}
	if more := len(st.Groups) - len(groups); more > 0 {
		fmt.Fprintf(sh.out, "and %d more, none of them worse: flotilla group list\n", more)
	}
	if err := printStatusKeyspaces(sh, st); err != nil {
		return err
	}
	return printTransfers(sh, st)
}

// groupsShown bounds the table of groups on a terminal, so that the verdict stays in sight.
const groupsShown = 100

func printVerdict(sh *shell, st *client.Status) {
	if st.Verdict == "" {
		fmt.Fprintf(sh.out, "no verdict: node %d is too old to survey the cluster, or did not finish in time\n", st.Node)
		return
	}
	n := st.Summary
	fmt.Fprintf(sh.out, "%s: %d of %d nodes up, %d of %d groups led, %d short of replicas\n", st.Verdict, n.NodesUp, n.Nodes, n.GroupsLed, n.Groups, n.GroupsShort)
	for _, f := range st.Findings {
		fmt.Fprintf(sh.out, "  %-8s %s\n", f.Level, f.Text)
		if f.Next != "" {
			fmt.Fprintf(sh.out, "  %-8s next: %s\n", "", f.Next)
		}
	}
}

// columns returns the cells of a row. Only a terminal gets the extra ones, because scripts read the last column to the end of the line.
func columns[T any](sh *shell, cells []T, extra ...T) []T {
	if sh.terminal {
		return append(cells, extra...)
	}
	return cells
}

func printNodes(sh *shell, nodes []client.NodeStatus) error {
	t := newTable(sh.out, columns(sh, []string{"node", "address", "state", "replicas", "leads", "version"}, "disk used", "disk free", "certificate until")...)
	for _, n := range nodes {
		used, free, until := "-", "-", "-"
		if r := n.Report; r != nil {
			used, until = progress.Size(r.DiskUsedBytes), r.CertificateExpires.Format(time.DateOnly)
			if r.DiskFreeBytes >= 0 {
				free = progress.Size(r.DiskFreeBytes)
			}
		}
		t.row(columns[any](sh, []any{n.ID, n.Address, n.State, n.Replicas, n.Leads, orDash(n.Version)}, used, free, until)...)
	}
	return t.flush()
}

// printGroups prints the groups in the answer of node self. What no replica has reported is a dash.
func printGroups(sh *shell, self wire.NodeID, groups []client.GroupStatus) error {
	t := newTable(sh.out, columns(sh, []string{"group", "leader", "term", "commit", "applied", "voters", "learners", "moving to"}, "lag", "state")...)
	for _, g := range groups {
		leader := "none"
		if g.Leader != 0 {
			leader = g.Leader.String()
		}
		var term, commit, applied any = g.Term, g.Commit, g.Applied
		if !holds(g, self) && g.Term == 0 {
			term, commit, applied = "-", "-", "-"
			if g.Leader == 0 && g.State != protocol.GroupLeaderless {
				leader = "-"
			}
		}
		state := orDash(g.State)
		if g.Short > 0 {
			state += fmt.Sprintf(" (%d of %d voters)", g.VotersDue-g.Short, g.VotersDue)
		}
		t.row(columns[any](sh, []any{g.ID, leader, term, commit, applied, list(g.Voters), list(g.Learners), movingTo(g)}, list(lags(g)), state)...)
	}
	return t.flush()
}

// lags returns the lag of each voter and learner, or its state if that says more.
func lags(g client.GroupStatus) (cells []any) {
	for _, r := range g.Replicas {
		if r.State == protocol.ReplicaOK || r.State == protocol.ReplicaLagging {
			cells = append(cells, r.Lag)
		} else {
			cells = append(cells, r.State)
		}
	}
	return cells
}

// printTransfers prints the transfers of the node that answered, then those between other nodes.
func printTransfers(sh *shell, st *client.Status) error {
	var own, others [][]any
	for _, x := range st.Transfers {
		way := "from node "
		if x.Direction == "out" {
			way = "to node "
		}
		own = append(own, transferRow(x, way+x.Peer.String()))
	}
	for _, x := range st.AllTransfers {
		from, to := x.Peer, x.Node
		if x.Direction == "out" {
			from, to = to, from
		}
		if from != st.Node && to != st.Node {
			others = append(others, transferRow(x.TransferStatus, fmt.Sprintf("node %d to %d", from, to)))
		}
	}
	if err := printTransferRows(sh, fmt.Sprintf("snapshots that node %d sends and receives", st.Node), own); err != nil {
		return err
	}
	return printTransferRows(sh, "snapshots between other nodes", others)
}

func transferRow(x client.TransferStatus, way string) []any {
	moved, took := int64(x.BytesDone-x.BytesBefore), time.Duration(x.ElapsedMS)*time.Millisecond
	return []any{x.Group, x.Index, way, progress.Bar(int64(x.BytesDone), int64(x.BytesTotal), moved, took)}
}

func printTransferRows(sh *shell, title string, rows [][]any) error {
	if len(rows) == 0 {
		return nil
	}
	fmt.Fprintf(sh.out, "\n%s\n\n", title)
	t := newTable(sh.out, "group", "snapshot", "way", "progress")
	for _, cells := range rows {
		t.row(cells...)
	}
	return t.flush()
}

// movingTo lists the nodes that a group is moving to, or "-" if it is settled.
func movingTo(g client.GroupStatus) string {
	if !g.Moving {
		return "-"
	}
	if len(g.WantedLearners) > 0 {
		return list(g.WantedVoters) + " and learners " + list(g.WantedLearners)
	}
	return list(g.WantedVoters)
}
