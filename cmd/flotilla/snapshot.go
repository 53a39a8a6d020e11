package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"flotilla"
	"flotilla/catalog/restore"
	"flotilla/client"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/raft/logstore/boltfile"
	"flotilla/snapshotstream"

	"github.com/urfave/cli/v2"
)

func snapshotCommand(sh *shell) *cli.Command {
	return &cli.Command{
		Name: "snapshot", Usage: "save a whole cluster to a file, look into it, make a new cluster of it",
		Subcommands: []*cli.Command{
			{
				Name: "save", ArgsUsage: "FILE", Usage: "save the data of all groups, and what the cluster knows of itself, while it runs",
				Flags: patientFlags("how long to try to reach the cluster, a `DURATION`; then it ends when nothing comes for 30s",
					cmdline.Toggle("force", "replace FILE if it is there"),
					cmdline.Toggle("partial", "leave out the keyspaces and groups that have no leader, and name them")),
				Action: onFile(sh.snapshotSave),
			}, {
				Name: "inspect", ArgsUsage: "FILE", Usage: "read a saved FILE to its end, which finds any damage, and say what is in it",
				Flags: []cli.Flag{outputFlag(), cmdline.ConfigFlag()}, Action: onArchive(sh.printing(sh.snapshotInspect)),
			}, {
				Name: "restore", ArgsUsage: "FILE", Usage: "make the data directory of one node of a new cluster of a saved FILE; run it for each node, with the same FILE and --initial-cluster",
				Flags: []cli.Flag{
					cmdline.Text("data", "", "`DIR` to make; only its tls may be there already"),
					cmdline.Text("node-id", "", "the node's `ID` in the new cluster"),
					cmdline.Text("initial-cluster", "", "the nodes of the new cluster: `1=h:p,2=h:p,3=h:p`, the same at every node"),
					cmdline.Text("cluster", "", "`NAME` of the new cluster, as in the certificates (default: that of the saved one)"),
					cmdline.Text("tls-dir", "", "`DIR` with ca.crt, node.crt, node.key (default: DATA/tls)"),
					cmdline.Text("epoch", "",
						"`N` that the new epochs begin above, the same at every node (default: a million above the saved one)"),
					cmdline.Text("bump-revision", "",
						"raise each keyspace's revision by `N` and compact it there, so that watchers list again; the same at every node, like 1000000000"),
					outputFlag(), cmdline.ConfigFlag(),
				},
				Action: onArchive(sh.snapshotRestore),
			},
		},
	}
}

// onFile is action for commands on a backup file, whose errors have their own hints.
func onFile(fn func(context.Context, *cmdline.Settings) error) cli.ActionFunc {
	return cmdline.Action(func(ctx context.Context, s *cmdline.Settings) error { return fileFault(fn(ctx, s)) })
}

// onArchive is onFile for commands that read the archive in their first argument.
func onArchive(fn func(context.Context, *cmdline.Settings) error) cli.ActionFunc {
	return onFile(func(ctx context.Context, s *cmdline.Settings) error {
		err := fn(ctx, s)
		if errors.Is(err, snapshotstream.ErrCorrupt) && isBoltFile(s.Args[0]) {
			return fail(exitCorrupt, fmt.Errorf("%s is not an archive of flotilla: it looks like a snapshot of etcd", s.Args[0]),
				"make a keyspace of it with: flotilla keyspace import NAME FILE")
		}
		return err
	})
}

// isBoltFile reports whether the file at path begins as a bbolt database does.
func isBoltFile(path string) bool {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() { // opening a pipe again would block
		return false
	}
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	_, err = boltfile.ReadMeta(f, 0)
	return err == nil
}

func fileFault(err error) error {
	switch {
	case is[*client.Error](err):
		return err // an error of the cluster, not of the file
	case is[*flotilla.ConfigError](err):
		return fail(exitUsage, err, "see: flotilla snapshot restore --help")
	case is[*flotilla.NotEmptyError](err):
		return &exitError{exitRefused, "not_empty", err, "what is there is left alone: choose another --data, or move it away"}
	case errors.Is(err, restore.ErrInUse):
		return &exitError{exitUnavailable, "in_use", err, "wait for it, or choose another --data"}
	case errors.Is(err, snapshotstream.ErrCorrupt):
		return fail(exitCorrupt, err, "nothing was made of it: use another copy of the file, or save again")
	case is[*snapshotstream.VersionError](err):
		return &exitError{exitRefused, "format", err, "use the flotilla version that wrote it, or a newer one"}
	case errors.Is(err, fs.ErrExist):
		return &exitError{exitPrecondition, "exists", err, "choose another name; if it is a file, --force replaces it"}
	}
	return err
}
