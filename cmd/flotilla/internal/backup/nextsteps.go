package backup

import (
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"flotilla/catalog"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/serve"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/host/restore"
	"flotilla/internal/operator/clusterrestore"
	"flotilla/internal/util/textutil"
)

// step is one instruction for the operator after "flotilla cluster restore".
type step struct {
	What     string             `json:"what"`
	Commands []textutil.Command `json:"commands,omitzero"`
}

// nextSteps returns the instructions that are printed after a restore: start the restored node, let
// the others join, resume the backup, and check the cluster.
//
// A restore writes the data directory of one node, which then forms a new cluster. s has the flags
// of the restore command, and node describes the restored node. r describes the lost cluster:
// r.Nodes are its members, and r.BackupFlags the flags of its backup, which are empty if it
// had none.
func nextSteps(s *cmdline.Settings, node *restore.Config, r *clusterrestore.Result) []step {
	steps := []step{
		{
			What: "Keep the old nodes off. They cannot enter the new cluster, but a quorum of them would serve clients beside it.",
		},
		startStep(s, node, r),
	}
	if joins := joinCommands(s, node, r); len(joins) > 0 {
		steps = append(steps, step{
			"Do NOT restore at the other nodes: each would be a cluster of its own. Let them join, " +
				"each with a new data directory or with --start-empty ID:LABEL, which keeps the old data, " +
				"a certificate of the same CA, and its other flags, such as --etcd-listen. " +
				"These are their old ids and addresses.", joins,
		})
	}

	endpoints := textutil.Command{"--endpoints", node.Nodes[node.NodeID]}
	if len(r.BackupFlags) > 0 {
		configure := slices.Concat(textutil.Command{"flotilla", "backup", "configure"}, r.BackupFlags, endpoints)
		steps = append(steps, step{
			"Start the backup again, with an administrator's certificate. It starts a new timeline, and keeps the old one.",
			[]textutil.Command{configure},
		})
	}
	status := slices.Concat(textutil.Command{"flotilla", "status"}, endpoints)
	return append(steps, step{checkRestored, []textutil.Command{status}})
}

// startStep returns the step that starts the restored node. A backup does not record how the old
// nodes served their clients, so the step can only remind the operator of the etcd port.
func startStep(s *cmdline.Settings, node *restore.Config, r *clusterrestore.Result) step {
	what := "Start this node, as the user who owns its data directory."
	if r.Restored.Keyspaces > 0 && s.Text("etcd-listen") == "" {
		what += " Add --etcd-listen HOST:2379 and its other flags: without that port, no client reaches a keyspace."
	}
	if clearInitialClusterFlag(s) != nil {
		what += " Remove initial-cluster from its file and its environment, or its next start will fail."
	}

	command := serveCommand(s)
	// The nodes that join get their old zones, so this one must not be the only one without.
	old := slices.IndexFunc(r.Nodes, func(n catalog.Node) bool { return n.ID == node.NodeID })
	if old >= 0 && r.Nodes[old].Zone != "" && !s.Given("zone") {
		command = append(command, "--zone", r.Nodes[old].Zone)
	}
	return step{what, []textutil.Command{command}}
}

const checkRestored = "Check the cluster. It has the saved users, passwords, trust and revocations, so take away again any access that was withdrawn since."

// firstStartFlags are the flags that say how a node enters a cluster. serveCommand leaves them out,
// because the restored node is in a cluster already.
var firstStartFlags = []string{"initial-cluster", "bootstrap", "join", "join-token-file"}

// serveCommand returns the command line that starts the restored node with the settings that the
// restore was given.
func serveCommand(s *cmdline.Settings) textutil.Command {
	words := textutil.Command{"flotilla", "serve"}
	for _, f := range serve.Flags() {
		setting := s.Find(f.Names()[0])
		_, toggle := f.(*cli.BoolFlag)
		switch {
		case setting.Origin != cmdline.FromFlag, slices.Contains(firstStartFlags, setting.Name):
			// Leave out the flags of a first start, and the settings that were not given on the
			// command line.
		case toggle:
			// A boolean flag is written as --name if it is true, and otherwise as --name=false.
			words = append(words, strings.TrimSuffix(fmt.Sprintf("--%s=%s", setting.Name, setting.Value), "=true"))
		default:
			words = append(words, "--"+setting.Name, setting.Value)
		}
	}
	return append(words, clearInitialClusterFlag(s)...)
}

// clearInitialClusterFlag returns a flag that clears --initial-cluster, the list of a cluster's
// first members, if a configuration file or the environment may set that list. Otherwise it returns
// nil. A node refuses to start if the list names members that its cluster does not have yet, and
// refuses to join with any list.
func clearInitialClusterFlag(s *cmdline.Settings) textutil.Command {
	if s.Given("initial-cluster") && (s.FromEnvOrFile("initial-cluster") || s.Given("config")) {
		return textutil.Command{"--initial-cluster", ""}
	}
	return nil
}

// joinCommands returns a command line for each node that must join to bring the cluster back to its
// old size.
func joinCommands(
	s *cmdline.Settings,
	node *restore.Config,
	r *clusterrestore.Result,
) (commands []textutil.Command) {
	self, listed := node.Nodes[node.NodeID], shell.ReadInitialCluster(s)
	others := slices.DeleteFunc(slices.Clone(r.Nodes), func(n catalog.Node) bool {
		return n.ID == node.NodeID || n.Addr == self
	})
	// others are the old nodes that have neither the id nor the address of the restored node. If
	// those are all old nodes, the restored node takes the place of the first.
	if len(others) > 0 && len(others) == len(r.Nodes) {
		others = others[1:]
	}
	for _, n := range others {
		// An address from --initial-cluster takes precedence over the node's old address.
		if addr, found := listed[n.ID]; found {
			n.Addr = addr
		}
		command := textutil.Command{"flotilla", "serve", "--node-id", n.ID.String(), "--listen", n.Addr, "--join", self}
		if name := r.Restored.Identity.ClusterName; name != s.Default("cluster") {
			command = append(command, "--cluster", name)
		}
		if n.Zone != "" {
			command = append(command, "--zone", n.Zone)
		}
		commands = append(commands, append(command, clearInitialClusterFlag(s)...))
	}
	return commands
}
