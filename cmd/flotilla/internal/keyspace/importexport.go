package keyspace

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"flotilla/client"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/host/restore"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
)

// keyspaceImport creates a keyspace from a snapshot of etcd, which it streams to the cluster. The
// path "-" stands for standard input.
//
// With a prefix, only the keys under that prefix are imported. With --bump-revision, the keyspace's
// revision is raised by that much and its history is compacted, so that watchers list the
// keys again.
func keyspaceImport(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	name := shell.ReadKeyspaceNames(s, 1)[0]
	path := s.Args[1]
	quota := shell.ReadQuota(s)
	bump := int64(s.Number("bump-revision", 0, restore.MaxBumpRevision))
	prefix := readImportPrefix(s)
	// This call only checks the flag -o, the output format, so that a wrong value is reported
	// before the file is opened.
	shell.ReadOutput(s, sh)
	if err := s.Err(); err != nil {
		return err
	}

	in := sh.In
	// sent counts the bytes that are read from the file, and shows them as progress.
	sent := &shell.ProgressWriter{
		Progress: sh.Progress(),
		Verb:     "sent",
		Next:     "the cluster checks and replicates it",
	}
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		defer f.Close()
		in, sent.Total = f, shell.SizeOf(f)
	}

	return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
		var imported client.Imported
		var err error
		in := shell.Interruptible(c.BaseCtx, in)
		if prefix != "" {
			imported, err = importPrefix(c, name, prefix, in, client.RestoreOptions{Quota: quota, Bump: bump}, sent)
		} else if bump > 0 {
			options := client.RestoreOptions{Quota: quota, Bump: bump}
			imported, err = c.RestoreKeyspace(c.BaseCtx, name, io.TeeReader(in, sent), options)
		} else {
			// The audit log names this an import, and RestoreKeyspace a restore.
			imported, err = c.ImportKeyspace(c.BaseCtx, name, io.TeeReader(in, sent), quota)
		}

		sent.Progress.End()
		if err != nil {
			return err
		}
		// The import has succeeded. A closed stdout or stderr must not kill the process now, which
		// would look like a failure.
		stop := shell.SurviveBrokenPipes()
		defer stop()

		sh.PrintNotes(imported.Notes)
		return sh.ShowDone(
			c.Mode,
			fmt.Sprintf("keyspace %s is imported at revision %d", name, imported.Revision),
			result{
				Name:     name,
				Group:    imported.Group,
				Quota:    quota,
				Revision: imported.Revision,
				File:     path,
				Bytes:    sent.Done,
				Notes:    imported.Notes,
			},
		)
	})
}

// keyspaceExport saves a keyspace as a snapshot of etcd. The file appears only once it is complete.
func keyspaceExport(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	name, path, force := shell.ReadKeyspaceNames(s, 1)[0], s.Args[1], s.On("force")
	stale := s.On("stale")
	if path == "-" && sh.Terminal {
		s.Refuse("standard output is a terminal: name a FILE, or use a pipe")
	}

	return connect.WithClient(ctx, sh, s, func(_ context.Context, c connect.Connection) error {
		got := &shell.ProgressWriter{Progress: sh.Progress(), Verb: "received"}
		var notes []string
		export := func(w io.Writer) (revision int64, err error) {
			defer got.Progress.End()
			got.Progress.Waiting("a node writes the file")
			if !stale {
				return exportCurrent(c, name, io.MultiWriter(w, got))
			}

			// With --stale, export from the reachable replica with the newest state. That needs no
			// quorum, but may lack acknowledged writes.
			revision, err = c.ExportRemains(c.BaseCtx, name, io.MultiWriter(w, got))
			got.Progress.End()
			if err == nil {
				notes = warnOfStaleExport(sh, c, name, revision)
			}
			return revision, err
		}
		if path == "-" {
			_, err := export(sh.Binary())
			return err
		}

		f, err := fileutil.CreatePending(path, force)
		if err != nil {
			return err
		}

		revision, err := export(f)
		if err != nil {
			return errors.Join(err, f.Abort())
		}
		if err := f.Commit(); err != nil {
			return err
		}

		message := fmt.Sprintf("keyspace %s is saved to %s at revision %d, %s",
			name, path, revision, progress.Size(got.Done))
		return sh.ShowDone(c.Mode, message, result{
			Name:     name,
			Revision: revision,
			File:     path,
			Bytes:    got.Done,
			Stale:    stale,
			Notes:    notes,
		})
	})
}

// exportCurrent writes a snapshot with all acknowledged writes to w, and returns its revision. That
// needs a quorum.
func exportCurrent(c connect.Connection, name string, w io.Writer) (revision int64, err error) {
	revision, err = c.ExportKeyspace(c.BaseCtx, name, w)
	return revision, withRecoveryHint(err)
}

// withRecoveryHint adds the way back to an error which says that a keyspace has no leader. Package
// exit does that for group 0. Any other failure is no reason for a recovery, which can lose writes.
func withRecoveryHint(err error) error {
	e, ok := errors.AsType[*client.Error](err)
	if !ok {
		return err
	}
	cause, _ := errors.AsType[*wire.Error](e.Err)
	if cause != nil && cause.Code == wire.CodeNoLeader && cause.Group != wire.MetadataGroup {
		e.Hint += "; if the keyspace has lost its quorum for good, 'flotilla cluster recover' brings it back"
	}
	return err
}

// warnOfStaleExport prints that an export may lack the writes after revision, and whether the
// backup has later ones. It returns the notes on the backup.
func warnOfStaleExport(sh *shell.Shell, c connect.Connection, name string, revision int64) []string {
	sh.PrintNotes([]string{
		fmt.Sprintf("the file is possibly behind: writes after revision %d may have been acknowledged", revision),
	})
	_, backupNotes := c.BackupOf(name)
	sh.PrintNotes(backupNotes)
	return backupNotes
}
