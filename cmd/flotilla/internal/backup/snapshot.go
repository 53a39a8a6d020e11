package backup

import (
	"context"
	"errors"
	"fmt"
	"os"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/raft/logstore/boltfile"
	"flotilla/snapshotstream"

	"github.com/urfave/cli/v2"
)

// SnapshotCommand returns "flotilla snapshot". Its subcommands save the whole cluster to one file,
// and check such a file. The help calls that file a snapshot, and the code calls it an archive.
func SnapshotCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name: "snapshot", Usage: "save the whole cluster to a file, or check such a file",
		Subcommands: []*cli.Command{
			{
				Name:      "save",
				ArgsUsage: "FILE",
				Usage:     "save all keyspaces and settings of a running cluster to FILE; each keyspace or group is saved at its own moment",
				Flags: connect.FlagsWithTimeoutHelp(
					"how long to try to reach the cluster, a `DURATION`; after that, the save fails if no data arrives for 30s",
					cmdline.Toggle("force", "overwrite FILE if it exists"),
					cmdline.Toggle("partial", "leave out the keyspaces and groups that have no leader, and name them"),
				),
				Action: shell.FileAction(sh.Bind(snapshotSave)),
			}, {
				Name:      "inspect",
				ArgsUsage: "FILE",
				Usage:     "check a snapshot FILE for damage, and list its contents",
				Flags:     []cli.Flag{shell.OutputFlag(), cmdline.ConfigFlag()},
				Action:    onArchive(sh.Printing(snapshotInspect)),
			},
		},
	}
}

// onArchive returns the action of a command that reads the archive in its first argument. Like
// shell.FileAction, it adds hints to errors about the file. It also recognizes a snapshot of etcd
// that was given by mistake, which would otherwise be reported as a corrupt archive.
func onArchive(fn func(context.Context, *cmdline.Settings) error) cli.ActionFunc {
	return shell.FileAction(func(ctx context.Context, s *cmdline.Settings) error {
		err := fn(ctx, s)
		if errors.Is(err, snapshotstream.ErrCorrupt) && isBoltFile(s.Args[0]) {
			return exit.New(
				exit.Corrupt,
				fmt.Errorf("%s is not an archive of flotilla: it looks like a snapshot of etcd", s.Args[0]),
				"import it as a keyspace with: flotilla keyspace import NAME FILE",
			)
		}
		return err
	})
}

// isBoltFile reports whether the file at path begins like a bbolt database, which a snapshot of
// etcd is.
func isBoltFile(path string) bool {
	// Check only regular files. A pipe has been read already, and opening it again would block.
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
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
