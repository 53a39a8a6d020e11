package backup

import (
	"context"
	"encoding/hex"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"flotilla"
	"flotilla/catalog/restore"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/epoch"
	"flotilla/internal/recovery/carry"
	"flotilla/internal/recovery/revisions"
	"flotilla/internal/recovery/saved"
	"flotilla/internal/util/textutil"
	"flotilla/raft/wire"
)

// snapshotRestore creates one node's data directory from an archive, and warns of the effects on
// the clients of its keyspaces.
func snapshotRestore(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	mode := shell.ReadOutput(s, sh)
	cfg := flotilla.RestoreConfig{
		Archive:      s.Args[0],
		Dir:          s.Text("data"),
		NodeID:       flotilla.NodeID(s.Number("node-id", 1, uint64(wire.MaxNodeID))),
		Nodes:        shell.ReadInitialCluster(s),
		TLSDir:       s.Text("tls-dir"),
		Epoch:        epoch.Epoch(s.Number("epoch", 1, wire.MaxNumber)),
		BumpRevision: int64(s.Number("bump-revision", 0, restore.MaxBumpRevision)),
	}
	if s.Given("cluster") {
		cfg.Cluster = shell.ReadClusterName(s)
	}

	for _, name := range []string{"data", "node-id", "initial-cluster"} {
		shell.ReadRequired(s, name)
	}
	cfg.BumpTime = readBumpTime(s)
	if err := s.Err(); err != nil {
		return err
	}

	ctx, stop := shell.UntilSignal(ctx)
	defer stop()
	p := sh.Progress()
	defer p.End()

	cfg.Progress = func(done, total int64) { p.Transferred("restored", done, total) }
	restored, err := flotilla.Restore(ctx, cfg)
	if err != nil && ctx.Err() != nil {
		return exit.New(exit.Interrupted, fmt.Errorf("interrupted: %w", err), "nothing was restored")
	}
	if err != nil {
		return err
	}

	p.End()
	return sh.Done("restored to "+cfg.Dir, func() error {
		if restored.Keyspaces > 0 {
			warnOfRestoredKeyspaces(sh, s, &cfg, restored.Revision)
		}
		sh.PrintNotes(carry.SplitNotes(restored.Notes))
		if strings.HasSuffix(restored.From.Program, saved.PartialSuffix) {
			sh.PrintNotes([]string{"the archive was saved with --partial, and lacks the groups that had no leader"})
		}
		return printRestored(sh, mode, &cfg, &restored)
	})
}

// warnOfRestoredKeyspaces warns of the effects of a restore on the clients of the keyspaces.
//
// A bump raises the revisions of the restored keyspaces, so that no revision is used again that the
// lost cluster used after the save. --bump-revision raises them by a fixed number, and --bump-time
// derives them from a time. Revisions may still be reused in two cases:
//   - There is no bump.
//   - The bump is a fixed number. That is too small if a keyspace was itself restored after the
//     save, since that restore has raised its revisions by far more.
func warnOfRestoredKeyspaces(sh *shell.Shell, s *cmdline.Settings, cfg *flotilla.RestoreConfig, highestRevision int64) {
	if s.Text("bump-revision") == "" && cfg.BumpTime.IsZero() {
		fmt.Fprintln(sh.Err, "flotilla: the keyspaces will reuse the revisions given out since the save, so watchers that resume (Kubernetes) can miss events")
		fmt.Fprintln(sh.Err, "  -> restart all their clients, or use 'flotilla cluster restore', which raises the revisions")
	}
	if cfg.BumpRevision > 0 && cfg.BumpTime.IsZero() {
		fmt.Fprintln(sh.Err, "flotilla: a keyspace that was restored or recovered since the save has had far higher revisions than it gets now")
		fmt.Fprintln(sh.Err, "  -> if there is one, restore every node to an empty directory with the same --bump-time, or use 'flotilla cluster restore'")
	}
	sh.Warn([]string{
		"the cluster will start with the saved users, passwords, trust and revocations: take away again any access that was withdrawn since",
	})
	bumped := cfg.BumpRevision > 0 || !cfg.BumpTime.IsZero()
	// Warn if the bump has made revisions so long that some clients round them.
	if bumped && revisions.Long(max(highestRevision, cfg.BumpRevision+1)) {
		sh.PrintNotes([]string{revisions.Warning})
	}
}

// readBumpTime returns the value of --bump-time, or the zero time. The flag does not default to the
// present time. The nodes are restored one by one, so they would get different times, and would not
// form one cluster.
func readBumpTime(s *cmdline.Settings) time.Time {
	x := s.Find("bump-time")
	if x.Value == "" {
		return time.Time{}
	}
	at, err := time.Parse(time.RFC3339, x.Value)
	if err != nil || time.Until(at) > 24*time.Hour {
		s.Invalid(x, "it must be a time like 2026-03-01T12:00:00Z, and at most a day ahead")
	}
	return at
}

func printRestored(sh *shell.Shell, mode string, cfg *flotilla.RestoreConfig, r *flotilla.Restored) error {
	message := fmt.Sprintf("%s: node %d of %d of cluster %s (%s), epochs above %d; %d of %d groups have a replica here\n",
		cfg.Dir, r.Identity.NodeID, r.Nodes, r.Identity.ClusterName, r.Identity.ClusterID, r.Epoch, r.Here, r.Groups)
	start := textutil.Command{"flotilla", "serve", "--data", cfg.Dir, "--listen", cfg.Nodes[cfg.NodeID]}
	if cfg.TLSDir != "" && filepath.Clean(cfg.TLSDir) != filepath.Join(cfg.Dir, "tls") {
		start = append(start, "--tls-dir", cfg.TLSDir)
	}
	message += "once every node is restored: " + start.String()

	return sh.Show(mode, message, struct {
		Data      string `json:"data"`
		NodeID    uint64 `json:"node_id"`
		Cluster   string `json:"cluster"`
		ClusterID string `json:"cluster_id"`
		Epoch     uint64 `json:"epoch"`
		Nodes     int    `json:"nodes"`
		Groups    int    `json:"groups"`
		Replicas  int    `json:"replicas"`
		Bytes     uint64 `json:"bytes"`
		Checksum  string `json:"checksum"`
	}{
		cfg.Dir, uint64(r.Identity.NodeID), r.Identity.ClusterName, r.Identity.ClusterID.String(),
		uint64(r.Epoch), r.Nodes, r.Groups, r.Here,
		r.Bytes, hex.EncodeToString(r.Sum[:]),
	})
}
