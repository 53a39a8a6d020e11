package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/internal/admin/findings"
	"flotilla/raft/wire"
	"flotilla/server/survey"
)

func statusCommand(sh *shell) *cli.Command {
	return &cli.Command{
		Name: "status", Usage: "show the cluster's health, nodes and groups", Flags: clientFlags(),
		Action: cmdline.Action(statusAction(sh, func(c connection, st client.Status) error {
			if c.mode == "json" {
				return printJSON(sh.out, st)
			}
			return printStatus(sh, &st)
		})),
	}
}

// statusAction returns an action that fetches the status and passes it to show.
func statusAction(sh *shell, show func(connection, client.Status) error) func(context.Context, *cmdline.Settings) error {
	return func(ctx context.Context, s *cmdline.Settings) error {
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

// eachOr prints one JSON object a line, or else t.
func eachOr[T any](sh *shell, mode string, rows []T, t *table) error {
	if mode != "json" {
		return t.print(sh.out)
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
	head := fmt.Sprintf("cluster %s (%s), epoch %d, as node %d sees it", st.Cluster, st.ClusterID, st.Epoch, st.Node)
	parts := slices.Concat([]string{head, nodeTable(sh, st.Nodes).String(), groupPart(sh, st)}, keyspaceParts(sh, st), transferParts(st))
	if sh.terminal {
		parts[0] += "\n" + verdict(st)
	} else {
		parts = append(parts, verdict(st))
	}
	_, err := fmt.Fprintln(sh.out, strings.Join(parts, "\n\n"))
	return err
}

func groupPart(sh *shell, st *client.Status) string {
	groups := st.Groups
	if sh.terminal && st.Verdict != "" && len(groups) > groupsShown {
		groups = survey.WorstFirst(groups, groupsShown)
	}
	text := groupTable(sh, st.Node, groups).String()
	if more := len(st.Groups) - len(groups); more > 0 {
		text += fmt.Sprintf("\nand %d more, none of them worse: flotilla group list", more)
	}
	return text
}

// groupsShown bounds the table of groups on a terminal, so that the verdict stays in sight.
const groupsShown = 100

func verdict(st *client.Status) string {
	if st.Verdict == "" {
		return fmt.Sprintf("no verdict: node %d is too old to survey the cluster, or did not finish in time", st.Node)
	}
	n := st.Summary
	var text strings.Builder
	fmt.Fprintf(&text, "%s: %d of %d nodes up, %d of %d groups led, %d short of replicas", st.Verdict, n.NodesUp, n.Nodes, n.GroupsLed, n.Groups, n.GroupsShort)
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

// nodeTable gives only a terminal the extra columns, because scripts read the last column to the end of the line. So does groupTable.
func nodeTable(sh *shell, nodes []client.NodeStatus) *table {
	zoned := slices.ContainsFunc(nodes, func(n client.NodeStatus) bool { return n.Zone != "" })
	headings := columns(zoned, []string{"node", "address", "state", "replicas", "leads", "version"}, "zone")
	t := newTable(columns(sh.terminal, headings, "disk used", "disk free", "certificate until")...)
	for _, n := range nodes {
		used, free, until := "-", "-", "-"
		if r := n.Report; r != nil {
			used, until = progress.Size(r.DiskUsedBytes), r.CertificateExpires.Format(time.DateOnly)
			if r.DiskFreeBytes >= 0 {
				free = progress.Size(r.DiskFreeBytes)
			}
		}
		cells := columns[any](zoned, []any{n.ID, n.Address, n.State, n.Replicas, n.Leads, orDash(n.Version)}, orDash(n.Zone))
		t.row(columns[any](sh.terminal, cells, used, free, until)...)
	}
	return t
}

// groupTable lists the groups in the answer of node self. What no replica has reported is a dash.
func groupTable(sh *shell, self wire.NodeID, groups []client.GroupStatus) *table {
	named := sh.terminal && slices.ContainsFunc(groups, func(g client.GroupStatus) bool { return g.Keyspace != "" })
	headings := columns(sh.terminal, []string{"group", "leader", "term", "commit", "applied", "voters", "learners", "moving to"}, "lag", "state")
	t := newTable(columns(named, headings, "keyspace")...)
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
		cells := columns[any](sh.terminal, []any{g.ID, leader, term, commit, applied, list(g.Voters), list(g.Learners), movingTo(g)}, list(lags(g)), state)
		t.row(columns[any](named, cells, orDash(g.Keyspace))...)
	}
	return t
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

// transferParts returns a title and a table for the transfers of the node that answered, and for those between other nodes.
func transferParts(st *client.Status) (parts []string) {
	heads := []string{"group", "snapshot", "way", "progress"}
	own, others, nameOf := newTable(heads...), newTable(heads...), st.Names()
	for _, x := range st.Transfers {
		way := "from node "
		if x.Direction == "out" {
			way = "to node "
		}
		addTransfer(own, x, nameOf(x.Group), way+x.Peer.String())
	}
	for _, x := range st.AllTransfers {
		from, to := x.Peer, x.Node
		if x.Direction == "out" {
			from, to = to, from
		}
		if from != st.Node && to != st.Node {
			addTransfer(others, x.TransferStatus, nameOf(x.Group), fmt.Sprintf("node %d to %d", from, to))
		}
	}
	if own.hasRows() {
		parts = append(parts, fmt.Sprintf("snapshots that node %d sends and receives", st.Node), own.String())
	}
	if others.hasRows() {
		parts = append(parts, "snapshots between other nodes", others.String())
	}
	return parts
}

func addTransfer(t *table, x client.TransferStatus, keyspace, way string) {
	moved, took := int64(x.BytesDone-x.BytesBefore), time.Duration(x.ElapsedMS)*time.Millisecond
	t.row(groupLabel(x.Group, keyspace), x.Index, way, progress.Bar(int64(x.BytesDone), int64(x.BytesTotal), moved, took))
}

// groupLabel returns "7", or "7 (team-a)" for a keyspace.
func groupLabel(id wire.GroupID, keyspace string) string {
	if keyspace == "" {
		return id.String()
	}
	return fmt.Sprintf("%d (%s)", id, keyspace)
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
