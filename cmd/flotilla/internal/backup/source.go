package backup

import (
	"context"
	"errors"
	"io/fs"
	"path/filepath"
	"slices"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/operator/backupcheck"
	"flotilla/internal/sys/fileutil"
	"flotilla/raft/wire"
	"flotilla/server/backup"
	"flotilla/server/backup/bucket"
	"flotilla/snapshotstream"

	"github.com/urfave/cli/v2"
)

// s3Flags returns the flags that say how to reach a bucket. where is a phrase for the help text,
// such as "on this machine", that says where the file with the credentials is.
func s3Flags(where string) []cli.Flag {
	return []cli.Flag{
		cmdline.Text("s3-endpoint", "", "the `URL` of the S3 server (default: Amazon's)"),
		cmdline.Text("s3-region", "", "the bucket's `REGION` (default: the server is asked)"),
		cmdline.Text("credentials", "",
			"a `FILE` "+where+
				" with the key for S3, or 'metadata' for the cloud's service (default: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY)"),
	}
}

// sourceFlags returns the flags of a command that reads a backup, including the flags more. from is
// the help text of --from.
//
// Such a command reads the backup directly, and not through a node. The flags are turned into a
// backup.Source, which says what to read:
//   - The location (--from) is a directory or an S3 bucket. It may hold the backups of several
//     clusters.
//   - A timeline (--life) is one history of a cluster at that location. Each restore or recovery of
//     the cluster starts a new timeline.
//   - The identity files (--identity) have the private keys that decrypt the backup, in the format
//     of the encryption tool age.
//
// Without --from, the command asks the running cluster where it writes its backup. That is called
// the cluster's "own" backup.
func sourceFlags(from string, more ...cli.Flag) []cli.Flag {
	return connect.FlagsWithTimeoutHelp(
		connect.TransferTimeoutHelp,
		slices.Concat(more, []cli.Flag{cmdline.Text("from", "", from)}, readerFlags())...,
	)
}

// readerFlags returns the flags that say how to reach a backup, which cluster and timeline to read,
// and how to decrypt it.
func readerFlags() []cli.Flag {
	return append(s3Flags("on this machine"),
		cmdline.Text("cluster-id", "", "the `ID` of the cluster whose backup is read, if the location holds several"),
		cmdline.Text("life", "", "which timeline of the backup to read: its `ID`, a prefix of the ID, or 'latest'; see 'flotilla backup lives'"),
		identityFlag(),
	)
}

func identityFlag() cli.Flag {
	return cmdline.Text("identity", "", "`FILE[,FILE]` with the private keys of age that open an encrypted backup")
}

// OwnSourceFlags returns the flags of a command that reads the cluster's own backup and chooses
// among its timelines (histories) automatically.
func OwnSourceFlags() []cli.Flag {
	return append(s3Flags("on this machine"),
		cmdline.Text("from", "", "the `LOCATION` of the cluster's backup, if it has moved, is a copy, or has another name on this machine"),
		identityFlag())
}

// ReadOwnSource returns the backup.Source that the flags of OwnSourceFlags describe.
func ReadOwnSource(s *cmdline.Settings) backup.Source {
	return backup.Source{
		Location: readLocation(s),
		IdentityFiles: slices.DeleteFunc(s.Paths("identity"), func(path string) bool {
			return path == ""
		}),
	}
}

// absolute makes the name of a directory absolute, and leaves a URL alone.
func absolute(location string) string {
	if path, err := filepath.Abs(location); err == nil && location != "" && !bucket.IsS3(location) {
		return path
	}
	return location
}

func readLocation(s *cmdline.Settings) bucket.Location {
	return bucket.Location{
		URL:         absolute(s.Text("from")),
		Endpoint:    s.Text("s3-endpoint"),
		Region:      s.Text("s3-region"),
		Credentials: s.Text("credentials"),
	}
}

// readSource returns the backup.Source that the flags of sourceFlags describe.
func readSource(s *cmdline.Settings) backup.Source {
	source := ReadOwnSource(s)
	source.Cluster, source.Timeline = s.Text("cluster-id"), s.Text("life")
	source.ExactTimes = true
	return source
}

// openNamedOrOwnBackup opens the backup that source names, or the cluster's own backup if source
// has no URL. ctx bounds only the questions to the cluster. The backup is opened with c.BaseCtx,
// which has no timeout.
func openNamedOrOwnBackup(
	ctx context.Context,
	c connect.Connection,
	source backup.Source,
) (_ *backup.Reader, err error) {
	if source.URL == "" {
		source, err = ownSource(ctx, c, source)
		if err != nil {
			return nil, err
		}
	}
	return openBackup(c.BaseCtx, source)
}

// ownSource is backupcheck.Cluster.OwnSource, with the next step for a cluster without a backup.
func ownSource(ctx context.Context, c connect.Connection, source backup.Source) (backup.Source, error) {
	source, err := clusterOf(c).OwnSource(ctx, source)
	if errors.Is(err, backupcheck.ErrNoBackup) {
		err = exit.New(exit.Precondition, err, "start one with 'flotilla backup configure', or name a backup with --from")
	}
	return source, err
}

// openBackup opens the backup that source names, and gives an error its exit code and hint.
func openBackup(ctx context.Context, source backup.Source) (*backup.Reader, error) {
	r, err := backup.Open(ctx, source)
	if errors.Is(err, fs.ErrNotExist) && !bucket.IsS3(source.URL) {
		return nil, exit.New(exit.Usage, err, "this command reads the backup itself, so its directory and the files of --identity must be on this machine")
	}
	return r, classifyBackupError(err)
}

// withBackup calls fn with a reader r of a backup. With --from it reads that location, and needs no
// cluster. Otherwise it connects to the cluster, and reads the cluster's own backup.
//
// In the Connection that fn gets, Client is set only if r reads the timeline that the running
// cluster writes to (isOwnBackup). Otherwise Client is nil, because the groups in the backup are
// unrelated to those of the cluster.
func withBackup(
	ctx context.Context,
	sh *shell.Shell,
	s *cmdline.Settings,
	fn func(c connect.Connection, r *backup.Reader) error,
) error {
	source, opened := readSource(s), false
	use := func(ctx context.Context, c connect.Connection) error {
		r, err := openNamedOrOwnBackup(ctx, c, source)
		if err != nil {
			return err
		}
		defer r.Close()
		opened = true
		if !isOwnBackup(c, r, source) {
			c.Client = nil
		}
		return classifyBackupError(fn(c, r))
	}
	if source.URL == "" {
		err := connect.WithClient(ctx, sh, s, use)
		if !opened && (errors.Is(err, client.ErrUnavailable) || errors.Is(err, connect.ErrNoCluster)) {
			return suggestFrom(err)
		}
		return err
	}

	mode := shell.ReadOutput(s, sh)
	if err := s.Err(); err != nil {
		return err
	}
	ctx, stop := shell.UntilSignal(ctx)
	defer stop()
	return use(ctx, connect.Connection{BaseCtx: ctx, Mode: mode})
}

// suggestFrom returns err, which says that no cluster could be asked for the backup's location,
// with the hint that --from needs none.
func suggestFrom(err error) error {
	e := *exit.Classify(err)
	e.Hint = "to read the backup without a cluster, name its directory or bucket: --from LOCATION; else: " + e.Hint
	return &e
}

// classifyBackupError adds to an error of package backup the program's exit code and a hint at what
// to do next.
func classifyBackupError(err error) error {
	switch {
	// These errors have their exit code already.
	case err == nil ||
		errors.As(err, new(*exit.Error)) ||
		errors.As(err, new(*client.Error)) ||
		errors.Is(err, context.Canceled):
		return err
	case errors.Is(err, backup.ErrScratch):
		return exit.Named(exit.Unhealthy, "no_space", err, "nothing was changed; set TMPDIR to a directory that this user can write and that has free space")
	case fileutil.IsDiskFull(err):
		return exit.Named(exit.Unhealthy, "no_space", err, "nothing was changed; free disk space, or name a file on another volume")
	case errors.Is(err, catalog.ErrNewerFormat) || exit.HasCause[*snapshotstream.VersionError](err):
		return exit.Named(exit.Refused, "newer_format", err,
			"nothing was changed; a newer version of flotilla has written this backup, so run the command with that version")
	case errors.Is(err, backup.ErrKey):
		return exit.New(exit.Auth, err, "nothing was changed; name the file with the right private key: --identity FILE")
	case errors.As(err, new(*backup.ObjectError)) || errors.Is(err, backup.ErrDiffers):
		return exit.New(exit.Corrupt, err, "nothing was changed; 'flotilla backup verify' shows what is intact")
	case errors.Is(err, backup.ErrNoMoment):
		return exit.New(exit.Precondition, err, "see what can be restored: flotilla backup list")
	case errors.Is(err, bucket.ErrLocation) || errors.As(err, new(*fs.PathError)):
		return exit.New(exit.Usage, err, "see the flags with --help")
	case exit.HasCause[*wire.Error](err):
		return err // It is about the cluster, and its code decides the exit code.
	}
	return exit.New(exit.Unavailable, err, "nothing was changed; check the connection to the bucket, and its credentials")
}
