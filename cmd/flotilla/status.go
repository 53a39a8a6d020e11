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
		s.output(sh)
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
func eachOr[T any](sh *shell, c connection, rows []T, table func() error) error {
	if c.mode != "json" {
		return table()
	}
	for _, r := range rows {
		if err := printJSON(sh.out, r); err != nil {
			return err
		}
	}
	return nil
}

func printStatus(sh *shell, st *client.Status) error {
	printVerdict(sh, st)
	fmt.Fprintln(sh.out)
	if err := printNodes(sh, st.Nodes); err != nil {
		return err
	}
	fmt.Fprintln(sh.out)
	groups := st.Groups
	if len(groups) > groupsShown {
		groups = survey.WorstFirst(groups, groupsShown)
	}
	if err := printGroups(sh, st.Node, groups); err != nil {
		return err
	}
	if more := len(st.Groups) - len(groups); more > 0 {
		fmt.Fprintf(sh.out, "and %d more, none of them worse: flotilla group list\n", more)
	}
	return printTransfers(sh, st)
}

// groupsShown bounds the table of groups in status, so that the verdict stays in sight.
const groupsShown = 100

func printVerdict(sh *shell, st *client.Status) {
	fmt.Fprintf(sh.out, "cluster %s (%s), epoch %d", st.Cluster, st.ClusterID, st.Epoch)
	if st.Verdict == "" {
		fmt.Fprintf(sh.out, ", as node %d sees it\n", st.Node)
		return
	}
	n := st.Summary
	fmt.Fprintf(sh.out, "\n%s: %d of %d nodes up, %d of %d groups led, %d short of replicas\n", st.Verdict, n.NodesUp, n.Nodes, n.GroupsLed, n.Groups, n.GroupsShort)
	for _, f := range st.Findings {
		fmt.Fprintf(sh.out, "  %-8s %s\n", f.Level, f.Text)
		if f.Next != "" {
			fmt.Fprintf(sh.out, "  %-8s next: %s\n", "", f.Next)
		}
	}
}

func printNodes(sh *shell, nodes []client.NodeStatus) error {
	t := newTable(sh.out, "node", "address", "state", "replicas", "leads", "version", "disk used", "disk free", "certificate until")
	for _, n := range nodes {
		used, free, until := "-", "-", "-"
		if r := n.Report; r != nil {
			used, until = progress.Size(r.DiskUsedBytes), r.CertificateExpires.Format(time.DateOnly)
			if r.DiskFreeBytes >= 0 {
				free = progress.Size(r.DiskFreeBytes)
			}
		}
		t.row(n.ID, n.Address, n.State, n.Replicas, n.Leads, orDash(n.Version), used, free, until)
	}
	return t.flush()
}

// printGroups prints the groups in the answer of node self. What no replica has reported is a dash.
func printGroups(sh *shell, self wire.NodeID, groups []client.GroupStatus) error {
	t := newTable(sh.out, "group", "leader", "term", "commit", "applied", "voters", "learners", "moving to", "lag", "state")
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
		t.row(g.ID, leader, term, commit, applied, list(g.Voters), list(g.Learners), movingTo(g), list(lags(g)), state)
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

func printTransfers(sh *shell, st *client.Status) error {
	all := st.AllTransfers
	if st.Verdict == "" {
		for _, x := range st.Transfers {
			all = append(all, protocol.NodeTransfer{Node: st.Node, TransferStatus: x})
		}
	}
	if len(all) == 0 {
		return nil
	}
	fmt.Fprint(sh.out, "\nsnapshots that nodes send and receive\n\n")
	t := newTable(sh.out, "group", "snapshot", "way", "progress")
	for _, x := range all {
		from, to := x.Peer, x.Node
		if x.Direction == "out" {
			from, to = to, from
		}
		moved, took := int64(x.BytesDone-x.BytesBefore), time.Duration(x.ElapsedMS)*time.Millisecond
		t.row(x.Group, x.Index, fmt.Sprintf("from node %d to %d", from, to), progress.Bar(int64(x.BytesDone), int64(x.BytesTotal), moved, took))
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
