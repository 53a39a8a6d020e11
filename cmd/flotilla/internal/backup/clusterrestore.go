package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"flotilla"
	"flotilla/catalog"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/serve"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/preflight"
	"flotilla/internal/host/restore"
	"flotilla/internal/operator/clusterrestore"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/phrase"
	"flotilla/internal/util/textutil"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
	"flotilla/salvage"
	"flotilla/server/backup"
)

// ClusterRestoreCommand returns the command "flotilla cluster restore".
//
// The command builds a new cluster from what is left of a lost one: data directories, saved files
// or a backup. Package clusterrestore does the work. This file reads the flags, turns errors into
// exit codes with advice, and prints the result. The restore writes the data directory of a single
// node. The operator then starts that node, and the others join it.
//
// A backup may hold several histories of a cluster, each of which is called a timeline.
func ClusterRestoreCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name:  "restore",
		Usage: "rebuild a lost cluster; reads a backup, a snapshot file or data directories. Run it at ONE node, with its flags of serve",
		Flags: slices.Concat([]cli.Flag{
			cmdline.Text("from", "", "the surviving data, `DIR[,DIR]`: data directories of stopped nodes, saved files, a backup's directory or s3://BUCKET/PREFIX"),
			cmdline.Toggle("dry-run", "show what each keyspace would be restored from and what may be missing, and write nothing"),
		}, ClusterSourceFlags(),
			serve.FlagsShowing(
				"node-id", "data", "listen", "advertise", "etcd-listen", "zone", "tls-dir", "cluster", "config",
			),
			[]cli.Flag{shell.OutputFlag()}),
		Action: sh.Action(clusterRestore),
	}
}

// ClusterSourceFlags returns the flags that say how a cluster's restore reads the sources
// in --from.
func ClusterSourceFlags() []cli.Flag {
	return append([]cli.Flag{
		cmdline.Text("at", "", "restore to this point in `TIME`, like 2026-03-01T12:00:00Z or '10 minutes ago' (default: the latest)"),
		cmdline.Toggle("accept-loss", "restore even if some data is known to be lost"),
		cmdline.Toggle("without-backup", "do not read the backup that the directories or the file name, although it may have later writes"),
	}, readerFlags()...)
}

// ReadClusterSources returns a request with the values of --from and ClusterSourceFlags.
func ReadClusterSources(s *cmdline.Settings) clusterrestore.Request {
	q := clusterrestore.Request{
		From:          s.Paths("from"),
		Backup:        readSource(s),
		At:            readTime(s, "at"),
		AcceptLoss:    s.On("accept-loss"),
		WithoutBackup: s.On("without-backup"),
	}
	shell.ReadRequired(s, "from")
	return q
}

func clusterRestore(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	mode := shell.ReadOutput(s, sh)
	q := ReadClusterSources(s)
	q.DryRun = s.On("dry-run")
	q.Node = readRestoredNode(s, q.DryRun)
	q.Socket = func() (net.PacketConn, error) { return net.ListenUDP("udp", nil) }
	if err := s.Err(); err != nil {
		return err
	}
	ctx, stop := shell.UntilSignal(ctx)
	defer stop()
	_, err := restoreCluster(ctx, sh, mode, q, func(r *clusterrestore.Result) []step {
		return nextSteps(s, &q.Node, r)
	})
	return err
}

// RestoreCluster carries out q, and prints its plan or result as a table. The caller starts
// the nodes.
func RestoreCluster(ctx context.Context, sh *shell.Shell, q clusterrestore.Request) (clusterrestore.Result, error) {
	return restoreCluster(ctx, sh, "table", q, func(*clusterrestore.Result) []step {
		return []step{{What: checkRestored}}
	})
}

// restoreCluster runs q with a progress line, and prints the plan or the result. next returns the
// steps that the operator must take after a successful restore.
func restoreCluster(
	ctx context.Context,
	sh *shell.Shell,
	mode string,
	q clusterrestore.Request,
	next func(*clusterrestore.Result) []step,
) (clusterrestore.Result, error) {
	p := sh.Progress()
	p.Waiting("reading what is left")
	q.Progress = func(done, all int) { p.Waiting(fmt.Sprintf("%d of %d groups", done, all)) }
	ctx, endListing := ShowListing(ctx, sh)
	r, err := clusterrestore.Run(ctx, q)
	endListing()
	p.End()
	switch {
	case errors.Is(err, clusterrestore.ErrLoss):
		_ = printClusterRestore(sh, mode, &r, nil) // The refusal matters more than a failed print.
		return r, exit.Named(
			exit.Refused,
			"possible_loss",
			fmt.Errorf("nothing was restored: %w", clusterrestore.ErrLoss),
			"add whatever else is left to --from; to restore what is there, repeat with --accept-loss",
		)
	case err != nil && ctx.Err() != nil:
		return r, exit.New(
			exit.Interrupted,
			fmt.Errorf("interrupted: %w", err),
			"nothing was restored; run the command again",
		)
	case err != nil:
		return r, classifyClusterRestoreError(err)
	case q.DryRun:
		return r, printClusterRestore(sh, mode, &r, nil)
	}
	return r, sh.Done("restored to "+q.Node.Dir, func() error {
		return printClusterRestore(sh, mode, &r, next(&r))
	})
}

// readRestoredNode reads the settings of the node at which the cluster is restored, from the same
// flags as "flotilla serve". A dry run requires none of them.
func readRestoredNode(s *cmdline.Settings, dryRun bool) restore.Config {
	id := flotilla.NodeID(s.Number("node-id", 1, uint64(wire.MaxNodeID)))
	listed := shell.ReadInitialCluster(s)
	addr := cmp.Or(s.Address("advertise"), listed[id], s.Address("listen"))
	cfg := restore.Config{
		Dir:    s.Text("data"),
		NodeID: id,
		Nodes:  map[flotilla.NodeID]string{id: addr},
		TLSDir: s.Text("tls-dir"),
	}
	if s.Given("cluster") {
		cfg.Cluster = shell.ReadClusterName(s)
	}
	if dryRun {
		if !s.Given("data") {
			cfg.Dir = ""
		}
		return cfg
	}

	shell.ReadRequired(s, "node-id")
	// Allow the restore only at the first listed node. A script that ran it at every node would
	// create one cluster for each node.
	if ids := slices.Sorted(maps.Keys(listed)); id != wire.NoNode && len(ids) > 1 && id != ids[0] {
		s.Invalid(
			s.Find("initial-cluster"),
			"a cluster is restored at one node, the first of this list, and the others join it with new data directories; "+
				"to restore it at this node and not at node %d, give %s instead",
			ids[0],
			textutil.Command{"--initial-cluster", fmt.Sprintf("%d=%s", id, addr)},
		)
	}
	return cfg
}

// classifyClusterRestoreError gives the error of a failed restore its exit code and next step.
func classifyClusterRestoreError(err error) error {
	switch {
	case errors.Is(err, clusterrestore.ErrBackup) && errors.Is(err, catalog.ErrNewerFormat):
		return classifyBackupError(err)
	case errors.Is(err, clusterrestore.ErrBackup):
		return exit.Named(exit.Refused, "backup_unreadable", err,
			"add its location on this machine to --from, or give --identity or --credentials; to continue without it, repeat with --without-backup")
	case exit.HasCause[*preflight.Refusal](err):
		return exit.Named(exit.Refused, "unsafe", err,
			"nothing was restored; for a drill, give the node another address; to give up the old cluster's later writes, add --accept-loss")
	case errors.Is(err, clusterrestore.ErrTimelines):
		return exit.New(
			exit.Precondition,
			err,
			"restore the later timeline from the backup alone, with --life ID; to use these sources, "+
				"give the ID of their timeline (see 'flotilla backup lives')",
		)
	case errors.Is(err, clusterrestore.ErrMismatch), errors.Is(err, salvage.ErrMismatch):
		return exit.Named(exit.Refused, "mismatch", err, "leave one of the two out of --from, or add --without-backup; --dry-run says what each has")
	case errors.Is(err, clusterrestore.ErrKind):
		return exit.New(exit.Usage, err, "make a file with salvage.Save in the program that has it, and restore from that")
	case exit.HasCause[*flotilla.ConfigError](err):
		return exit.New(exit.Usage, err, "see: flotilla cluster restore --help")
	case exit.HasCause[*flotilla.NotEmptyError](err):
		return exit.Named(exit.Refused, "not_empty", err,
			"the directory was not changed: if an earlier restore created it, start it with 'flotilla serve'; otherwise move it away and add it to --from")
	case errors.Is(err, catalog.ErrInUse):
		return exit.Named(exit.Unavailable, "in_use", err, "that node is running: see what its cluster needs with 'flotilla status', or stop it")
	case exit.HasCause[*catalog.CorruptionError](err):
		return exit.New(exit.Corrupt, err, "that directory has no keyspace that can be read without its catalog: leave it out of --from")
	case fileutil.IsDiskFull(err), errors.Is(err, wire.ErrNoSpace):
		return exit.Named(exit.Unhealthy, "no_space", err, "nothing was restored; --data needs space for all data, and for the largest keyspace once more")
	case errors.Is(err, backup.ErrNoMoment) && !exit.HasCause[*backup.ObjectError](err):
		return exit.New(exit.Precondition, err, "see what is there with 'flotilla backup lives' and 'flotilla backup list', each with --from")
	case exit.HasCause[*pki.Error](err):
		return err
	}

	// Use the general classification if it recognizes the error. Leave errors that it does not
	// recognize (exit.Internal), and network errors, to classifyBackupError.
	if e := exit.Classify(exit.ClassifyFileError(err)); e.Code != exit.Internal && e.Name != "network" {
		return e
	}
	return classifyBackupError(err)
}

// clusterRestoreResult is the JSON form of cluster restore.
type clusterRestoreResult struct {
	Restored  bool                   `json:"restored"`
	Cluster   string                 `json:"cluster"`
	ClusterID string                 `json:"cluster_id,omitzero"`
	Backup    string                 `json:"backup,omitzero"`
	Timeline  string                 `json:"life,omitzero"`
	Groups    []clusterrestore.Group `json:"groups"`
	Losses    []string               `json:"losses"`
	Notes     []string               `json:"notes"`
	Next      []step                 `json:"next"`
}

// printClusterRestore prints r. If next is nil, nothing was restored and r is only a plan.
func printClusterRestore(sh *shell.Shell, mode string, r *clusterrestore.Result, next []step) error {
	lines := []string{restoredGroupsTable(r.Groups), ""}
	if r.Timeline != "" {
		lines = append(lines, fmt.Sprintf("read the backup at %s (timeline %s)", r.Backup, r.Timeline))
	}

	for _, loss := range r.Losses {
		lines = append(lines, "LOST: "+loss)
	}
	lines = append(lines, r.Notes...)
	out := clusterRestoreResult{
		Restored: next != nil,
		Cluster:  r.Cluster,
		Backup:   r.Backup,
		Timeline: r.Timeline,
		Groups:   r.Groups,
		Losses:   append([]string{}, r.Losses...),
		Notes:    append([]string{}, r.Notes...),
		Next:     append([]step{}, next...),
	}
	id := r.Restored.Identity
	if out.Restored {
		out.Cluster, out.ClusterID = id.ClusterName, id.ClusterID.String()
		lines = append(lines, fmt.Sprintf("restored %s as node %d of the new cluster %s (%s)",
			phrase.Plural(r.Restored.Keyspaces, "keyspace"), id.NodeID, out.Cluster, out.ClusterID))
	} else {
		lines = append(lines, "nothing was written")
	}

	for i, x := range next {
		lines = append(lines, "", fmt.Sprintf("%d. %s", i+1, x.What))
		for _, command := range x.Commands {
			lines = append(lines, "   "+command.String())
		}
	}
	return sh.Show(mode, strings.Join(lines, "\n"), out)
}

// restoredGroupsTable returns a table that says what each group is restored from, and what it may
// lack. The lost groups come last, where a thousand other rows do not hide them.
func restoredGroupsTable(groups []clusterrestore.Group) string {
	var kept, lost []clusterrestore.Group
	for _, g := range groups {
		if g.Lost {
			lost = append(lost, g)
		} else {
			kept = append(kept, g)
		}
	}

	t := shell.NewTable("group", "keyspace", "from", "may lack")
	for _, g := range slices.Concat(kept, lost) {
		name := cmp.Or(g.Keyspace, "(kv)")
		lacks := cmp.Or(g.Lacks, "nothing")
		if g.ID == wire.MetadataGroup {
			name = "(catalog)"
		}
		if g.Lost {
			lacks = "LOST: " + lacks
		}
		t.Row(g.ID, name, shell.OrDash(g.From), lacks)
	}
	return t.String()
}
