package backup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"flotilla/catalog"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/datacheck"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/raft/wire"

	"github.com/urfave/cli/v2"
)

// OfflineCommand returns "flotilla offline".
func OfflineCommand(sh *shell.Shell) *cli.Command {
	subcommand := func(name, usage string, run func(sh *shell.Shell, mode, dir string) error) *cli.Command {
		return &cli.Command{
			Name: name, Usage: usage, Flags: []cli.Flag{cmdline.Text("data", "./flotilla-data",
				"data `DIR` of a node that is stopped"), shell.OutputFlag()},
			Action: cmdline.Action(sh.Printing(func(sh *shell.Shell, s *cmdline.Settings, mode string) error {
				if err := checkDataDir(s.Text("data")); err != nil {
					return err
				}
				return run(sh, mode, s.Text("data"))
			})),
		}
	}
	return &cli.Command{
		Name: "offline", Usage: "check the data directory of a stopped node; never writes to it",
		Subcommands: []*cli.Command{
			subcommand("verify", "read every record of every file and list what is wrong", offlineVerify),
			subcommand("dump", "print the contents of the catalog", offlineDump),
			offlineSaveCommand(sh),
		},
	}
}

// offlineVerify checks every file in dir, and prints what it finds in the output format mode. It
// fails if it finds damage, or cannot read some file.
func offlineVerify(sh *shell.Shell, mode, dir string) error {
	bad, unread := 0, 0
	report := func(f datacheck.Finding) {
		if f.Unreadable {
			unread++
		} else if !f.Harmless {
			bad++
		}
		_ = sh.Show(mode, f.String(), f) // Printing fails only if the reader of the output is gone.
	}
	if err := datacheck.Verify(dir, shell.LockTimeout, report); err != nil {
		return err
	}
	if bad > 0 {
		what := "findings"
		if bad == 1 {
			what = "finding"
		}
		return exit.New(exit.Corrupt, fmt.Errorf("%d %s in %s", bad, what, dir),
			"start the node while its peers run: damaged data is never served, and is repaired from the peers; if the catalog is damaged, "+
				"start it with --join and --start-empty ID:LABEL, which sets its files aside")
	}

	if unread > 0 {
		err := fmt.Errorf("%d of the files in %s could not be read; no damage was found in the rest", unread, dir)
		return exit.Named(exit.Unavailable, "file", err, "the error may be temporary: check the disk, and verify again")
	}
	if mode != "json" {
		fmt.Fprintf(sh.Out, "%s: nothing wrong\n", dir)
	}
	return nil
}

// checkDataDir refuses a directory without a catalog.
func checkDataDir(dir string) error {
	_, err := os.Stat(filepath.Join(dir, "catalog.db"))
	if errors.Is(err, fs.ErrNotExist) {
		// Usagef takes the hint, and returns a function that formats the error.
		return cmdline.Usagef("check --data")("%s holds no node: there is no catalog.db", dir)
	}
	return err
}

func offlineDump(sh *shell.Shell, mode, dir string) error {
	view, err := catalog.Inspect(filepath.Join(dir, "catalog.db"), shell.LockTimeout)
	if err != nil {
		return err
	}

	id := view.Identity
	head := fmt.Sprintf("node %d of cluster %s (%s), data generation %d, format %d, started %d times\n",
		id.NodeID, id.ClusterName, id.ClusterID, id.Generation, view.Format, view.Incarnation)
	head += fmt.Sprintf("group 0 applied to index %d: epoch %d, topology version %d, routing version %d, digest %08x",
		view.Applied, view.Epoch, view.Topology.Version, view.Routing.Version, view.Digest())
	nodes := shell.NewTable("node", "address", "http", "state", "generation")
	nodes.Minor("http", "generation")
	for _, n := range view.Topology.Nodes {
		nodes.Row(n.ID, n.Addr, shell.OrDash(n.HTTP), n.State, n.Generation)
	}

	// Columns adds the column "keyspace" only if the cluster uses keyspaces.
	groups := shell.NewTable(shell.Columns(
		view.UsesKeyspaces, []string{"group", "voters", "learners", "shards"}, "keyspace",
	)...)
	groups.MinorIfBlank("learners").Minor("shards")
	for _, g := range view.Groups {
		groups.Row(shell.Columns[any](
			view.UsesKeyspaces,
			[]any{g.ID, shell.FormatList(g.Voters), shell.FormatList(g.Learners), shardsOf(view, g.ID)},
			shell.OrDash(g.Name),
		)...)
	}
	text := fmt.Sprintf("%s\n\n%s\n\n%s", head, sh.FormatTable(nodes), sh.FormatTable(groups))
	return sh.Show(mode, text, dumpJSON(view))
}

// shardsOf returns how many shards of the keys of package kv are routed to group.
func shardsOf(v *catalog.View, group wire.GroupID) (n int) {
	for _, g := range v.Routing.Shards {
		if g == group {
			n++
		}
	}
	return n
}

// dumpJSON returns the value that "flotilla offline dump" prints as JSON.
func dumpJSON(view *catalog.View) any {
	type node struct {
		nodeJSON
		Generation uint64 `json:"generation"`
	}
	type group struct {
		ID       uint64        `json:"id"`
		Voters   []wire.NodeID `json:"voters"`
		Learners []wire.NodeID `json:"learners"`
		Shards   int           `json:"shards"`
		Name     string        `json:"keyspace,omitempty"`
	}
	out := struct {
		Format          uint64  `json:"format"`
		Cluster         string  `json:"cluster"`
		ClusterID       string  `json:"cluster_id"`
		NodeID          uint64  `json:"node_id"`
		Generation      uint64  `json:"generation"`
		Incarnation     uint64  `json:"incarnation"`
		Applied         uint64  `json:"applied"`
		Epoch           uint64  `json:"epoch"`
		TopologyVersion uint64  `json:"topology_version"`
		RoutingVersion  uint64  `json:"routing_version"`
		Digest          string  `json:"digest"`
		Nodes           []node  `json:"nodes"`
		Groups          []group `json:"groups"`
	}{
		Format:          view.Format,
		Cluster:         view.Identity.ClusterName,
		ClusterID:       view.Identity.ClusterID.String(),
		NodeID:          uint64(view.Identity.NodeID),
		Generation:      uint64(view.Identity.Generation),
		Incarnation:     uint64(view.Incarnation),
		Applied:         uint64(view.Applied),
		Epoch:           uint64(view.Epoch),
		TopologyVersion: view.Topology.Version,
		RoutingVersion:  view.Routing.Version,
		Digest:          fmt.Sprintf("%08x", view.Digest()),
	}
	for _, n := range view.Topology.Nodes {
		out.Nodes = append(out.Nodes, node{nodeJSON{n.ID, n.Addr, n.HTTP, n.State.String()}, uint64(n.Generation)})
	}

	for _, g := range view.Groups {
		// Print empty lists as [], never as null.
		voters := append([]wire.NodeID{}, g.Voters...)
		learners := append([]wire.NodeID{}, g.Learners...)
		out.Groups = append(out.Groups, group{uint64(g.ID), voters, learners, shardsOf(view, g.ID), g.Name})
	}
	return out
}
