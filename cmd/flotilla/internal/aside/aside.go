package aside

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"
	"flotilla/internal/host/replica/kept"
	"flotilla/raft/wire"

	"github.com/urfave/cli/v2"
)

// Command returns "flotilla aside".
func Command(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name: "aside", Usage: "list, save and discard the data that nodes have set aside",
		Subcommands: []*cli.Command{
			{
				Name:   "list",
				Usage:  "show what the nodes keep, and whether the cluster may lack it",
				Flags:  flags("10s", "ask only the node with this `ID` (default: all)"),
				Action: sh.Action(list),
			},
			{
				Name: "save", ArgsUsage: "PATH FILE",
				Usage: "save a folder as a FILE for 'keyspace restore'; any other PATH is copied as it is",
				Flags: flags("30s", nodeHelp,
					cmdline.Toggle("files", "copy the folder's files as they are, into a new directory FILE"),
					cmdline.Toggle("force", "overwrite FILE if it is an earlier archive")),
				Action: sh.Action(save),
			},
			{
				Name: "discard", ArgsUsage: "PATH",
				Usage: "remove a folder or file for good; it may be the last copy of acknowledged writes",
				Flags: flags("30s", nodeHelp,
					cmdline.Toggle("yes", "confirm the removal; required without a terminal")),
				Action: sh.Action(discard),
			},
		},
	}
}

const nodeHelp = "the `ID` of the node that has PATH"

func flags(timeout, nodeHelp string, more ...cli.Flag) []cli.Flag {
	where := []cli.Flag{
		cmdline.Text("node", "", nodeHelp),
		cmdline.Text("data", "", "work on the data directory `DIR` of a stopped node, without a cluster"),
	}
	return connect.FlagsWithTimeout(timeout, connect.PerRequestTimeoutHelp, slices.Concat(where, more)...)
}

// target is what a subcommand works on: a cluster, or the directory of a stopped node.
type target struct {
	nodes kept.Nodes
	// node is the value of --node, or NoNode.
	node wire.NodeID
	// dir is the value of --data, and stopped is its Keeper. Both are zero for a cluster.
	dir     string
	stopped *kept.Keeper
	mode    string
}

// withTarget reads --node and --data, and calls do with a context that only a signal ends.
func withTarget(
	ctx context.Context,
	sh *shell.Shell,
	s *cmdline.Settings,
	needsNode bool,
	do func(context.Context, target) error,
) error {
	t := target{node: wire.NodeID(s.Number("node", 1, math.MaxInt64))}
	// On a node, the environment or the configuration file names the directory of the running node.
	// So only the flag counts.
	data := s.Find("data")
	isOffline := data.Origin == cmdline.FromFlag
	switch {
	case isOffline && data.Value == "":
		s.Invalid(data, "name the data directory of a stopped node")
	case isOffline && t.node != wire.NoNode:
		s.Refuse("give --node or --data, not both")
	case !isOffline && needsNode && !s.Given("node"):
		s.Refuse("name the node with --node ID, or a stopped node's directory with --data DIR")
	}

	if !isOffline {
		return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
			t.nodes, t.mode = nodesOf(c), c.Mode
			return do(c.BaseCtx, t)
		})
	}

	t.dir, t.mode = data.Value, shell.ReadOutput(s, sh)
	if err := s.Err(); err != nil {
		return err
	}
	var err error
	t.stopped, err = openStopped(t.dir)
	if err != nil {
		return err
	}
	t.nodes = t.stopped
	ctx, stop := shell.UntilSignal(ctx)
	defer stop()
	return exit.OrInterrupted(ctx, do(ctx, t))
}

// nodesOf returns the nodes of a cluster. Each request to them has the timeout of c.
func nodesOf(c connect.Connection) kept.Nodes {
	return kept.Client{
		Sender: c,
		Limit: func(ctx context.Context) (context.Context, context.CancelFunc) {
			return context.WithTimeoutCause(ctx, c.Timeout, protocol.NoAnswer(c.Timeout))
		},
	}
}

// openStopped returns the Keeper of a stopped node's directory. That needs no catalog, since the
// disk may have been too full for the node to join.
func openStopped(dir string) (*kept.Keeper, error) {
	if _, err := os.ReadDir(dir); err != nil {
		return nil, exit.New(exit.Usage, err, "check --data")
	}
	view, err := catalog.Inspect(filepath.Join(dir, "catalog.db"), shell.LockTimeout)
	if errors.Is(err, catalog.ErrInUse) {
		return nil, exit.Named(exit.Unavailable, "in_use", err,
			"that node runs: give --node ID in place of --data, or stop it")
	}
	if err != nil || !view.Born {
		view = nil
	}
	return kept.New(kept.Config{Dir: dir, Keyspaces: true, View: func() *catalog.View { return view }}), nil
}

// items returns what the node or the directory keeps.
func (t target) items(ctx context.Context) ([]ops.Aside, error) {
	if t.stopped != nil {
		return t.stopped.Items(ctx)
	}
	return kept.ListNode(ctx, t.nodes, ops.AsideQuery{Node: t.node})
}

// name returns "node 2", or the directory.
func (t target) name() string {
	if t.stopped != nil {
		return t.dir
	}
	return fmt.Sprint("node ", t.node)
}
