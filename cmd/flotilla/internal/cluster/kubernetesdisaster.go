package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/urfave/cli/v2"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/backup"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/host/restore"
	"flotilla/internal/operator/disaster"
	"flotilla/internal/operator/helm"
)

// This file has the two jobs with which the Helm chart repairs a cluster after a disaster.
// kubernetesRecover brings back groups that have lost their quorum, and kubernetesRestore makes a
// new cluster from a backup. In both, helm.Release inspects and prepares the pods, and then calls
// back for the actual recovery or restore. adviseChart points "flotilla status" to the first job.

// confirmFlag returns the flag --confirm of both jobs. Without the flag, a job only shows its plan.
// The flag's value is the current time, not a boolean, because a Helm value stays set for later
// upgrades. A time confirms only one run, and only for an hour.
func confirmFlag() cli.Flag {
	return cmdline.Text("confirm", "", "the current `TIME`, like 2026-03-01T12:00:00Z; it counts once, and for an hour (default: only show the plan)")
}

// readConfirmation returns the value of --confirm, or the zero time. It accepts no relative time,
// because a Helm value that stays set would then confirm every later run.
func readConfirmation(s *cmdline.Settings) time.Time {
	x := s.Find("confirm")
	if x.Value == "" {
		return time.Time{}
	}
	at, err := time.Parse(time.RFC3339, x.Value)
	if err != nil || at.IsZero() {
		s.Invalid(x, "%.60q is not a time: give the output of date -u +%%FT%%TZ", x.Value)
	}
	return at
}

// kubernetesRecover runs the chart's recovery job. helm.Release finds out which nodes are lost
// (work.Gone), and run then does what `flotilla cluster recover` does.
func kubernetesRecover(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	confirmedAt := readConfirmation(s)
	source := backup.ReadOwnSource(s)
	q := disaster.Request{
		LostDisks:     readLostNodes(s, "lost-disk"),
		AcceptEmpty:   s.On("accept-empty"),
		AcceptLoss:    s.On("accept-loss"),
		WithoutBackup: s.On("without-backup"),
	}
	run := func(ctx context.Context, work helm.Recovery) error {
		dialling, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		c, err := client.Dial(dialling, work.Client)
		if err != nil {
			return err
		}
		defer c.Close()

		bucket := disaster.NewBackup(c, disaster.BackupOptions{Source: source, WithoutBackup: q.WithoutBackup})
		defer bucket.Close()
		q.Gone = work.Gone
		q.DryRun = work.DryRun
		q.Backup = bucket
		ctx, endListing := backup.ShowListing(ctx, sh)
		r, err := disaster.Recover(ctx, c, q)
		endListing()
		if hasReport(&q, err) {
			// A dry run prints the plan with all groups. A real run prints the outcome, and
			// shortens a long table to the groups that need attention.
			fmt.Fprintln(sh.Out, recoveryTextForChart(&r, !q.DryRun, q.DryRun))
		}
		return classifyRecoveryError(err)
	}
	return withRelease(ctx, sh, s, func(r *helm.Release, ctx context.Context) error {
		r.Issuer = readIssuer(s)
		return r.Recover(ctx, confirmedAt, run)
	})
}

func kubernetesRestoreFlags() []cli.Flag {
	return slices.Concat(
		[]cli.Flag{
			cmdline.Text("from", "", "the surviving data, `DIR[,DIR]`: s3://BUCKET/PREFIX, or a backup's directory or a saved file that the pods mount"),
		},
		backup.ClusterSourceFlags(),
		[]cli.Flag{
			cmdline.Toggle("resume-backup", "start the lost cluster's backup again, with its settings; leave this out in a drill"),
			cmdline.Text("volume", "/data", "`DIR` at which the first pod's volume is mounted"), confirmFlag(),
		})
}

// kubernetesRestore runs the chart's restore job, which restores a cluster into the volume of the
// first pod. Its callback returns the settings of the backup that the new cluster is to start, or
// zero settings for none.
func kubernetesRestore(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	confirmed := readConfirmation(s)
	resume := s.On("resume-backup")
	q := backup.ReadClusterSources(s)
	return withRelease(ctx, sh, s, func(r *helm.Release, ctx context.Context) error {
		r.Issuer = readIssuer(s)
		restore := func(ctx context.Context, work helm.Restoration) (_ catalog.Backup, err error) {
			// The restore needs a CA, but only to derive a new cluster id from it. The node gets
			// its real certificate later, once its directory is complete. So use a throwaway CA.
			scratchCA, err := os.MkdirTemp("", "flotilla-ca-")
			if err != nil {
				return catalog.Backup{}, err
			}
			defer func() { err = errors.Join(err, os.RemoveAll(scratchCA)) }()

			q.DryRun = work.DryRun
			q.Node = restore.Config{
				Dir:     work.Dir,
				NodeID:  work.Node,
				Nodes:   map[flotilla.NodeID]string{work.Node: work.Address},
				Cluster: r.Cluster,
				CADir:   scratchCA + "/ca",
			}
			result, err := backup.RestoreCluster(ctx, sh, q)
			if err != nil {
				return catalog.Backup{}, err
			}
			return chooseBackupToResume(sh, result.BackupSettings, resume), nil
		}
		return r.Restore(ctx, confirmed, s.Text("volume"), restore)
	})
}

// chooseBackupToResume returns the settings of the backup that the restored cluster is to start, or
// zero settings for none. It tells the user which it is. lost has the settings of the lost
// cluster's backup, and resume is the value of --resume-backup.
func chooseBackupToResume(sh *shell.Shell, lost catalog.Backup, resume bool) catalog.Backup {
	if lost.IsZero() {
		fmt.Fprintln(sh.Out, "the sources name no backup to start again")
		return catalog.Backup{}
	}
	if !resume {
		fmt.Fprintf(sh.Out, "without --resume-backup, nothing is written to %s, and the cluster has no backup\n", lost.To)
		return catalog.Backup{}
	}
	fmt.Fprintf(sh.Out, "once the cluster serves, its backup starts a new timeline at %s\n", lost.To)
	return lost
}

// adviseChart rewrites the advice that the status's findings give for a lost quorum. The normal
// advice is `flotilla cluster recover`. With the Helm chart, the chart's recovery job must be used
// instead, because it also gives the pods their new node ids. Outside a pod of the chart, release
// is empty and nothing is rewritten.
func adviseChart(release shell.Release, found []protocol.Finding) {
	if release == "" {
		return
	}
	command := release.RecoverCommand()
	recovery := command + " once their pods run on empty volumes"
	for i := range found {
		f := &found[i]
		// If the finding's next step is a recovery, RecoveryStep words that step anew with the
		// chart's command.
		step, isRecovery := findings.RecoveryStep(f.Facts.Step, recovery)
		switch {
		case isRecovery:
			emit.SetNext(f, step)
		case f.Facts.Step == findings.RecoverReplaced:
			ids := f.Facts.Target
			emit.SetNext(f, findings.RecoverReplacedStep(ids, release.RecoverLostDiskCommand(ids)))
		case f.Facts.Step == findings.StartOnLastServed.Name:
			// The volumes that a recovery would give up may have the newest writes.
		case f.Code == findings.GroupLeaderless.Code && f.Facts.Step != findings.MendPaths:
			f.Next += "; if most of their volumes were lost, run " + command
		}
	}
}
