package backup

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/server/backup"
	"flotilla/server/backup/bucket"
)

const fixAtNodes = "fix that on every node, and repeat the command"

func backupConfigure(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	given, yes, unencrypted := readBackupSettings(s), s.On("yes"), s.On("unencrypted")
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		was, err := c.BackupSettings(ctx)
		if err != nil {
			return err
		}
		change := settingsChange{was: was, next: given, meansUnencrypted: unencrypted}
		change.keepLocationAndKeys(s.Given)
		if change.next.To == "" {
			return exit.New(exit.Usage, errors.New("--to is missing"), "the cluster has no backup, so name its location")
		}
		change.askForLast(c.BaseCtx, connect.PerRequest{Connection: c})
		if change.endsEncryption() {
			return exit.New(exit.Refused, errors.New("this would turn off the backup's encryption"),
				"give --encrypt-to again, or --unencrypted if you mean it")
		}
		if err := change.keepDurations(); err != nil {
			return err
		}

		b := change.next
		// Note whether the directory exists before the nodes get the chance to create it.
		_, statErr := os.Stat(b.To)
		l := shell.Loss{Question: "Change the backup?", Costs: change.costs(), Yes: yes}
		err = sh.ConfirmAndRun(c.BaseCtx, l, func() error {
			return c.ConfigureBackup(c.BaseCtx, b)
		})
		if errors.Is(err, client.ErrPrecondition) {
			return exit.New(exit.Precondition, err, fixAtNodes)
		} else if err != nil {
			return err
		}
		if statErr != nil && !bucket.IsS3(b.To) {
			sh.PrintNotes([]string{newDirectoryWarning(b.To)})
		}

		return sh.ShowDone(
			c.Mode,
			"the backup goes to "+b.To+"; 'flotilla backup list' shows it within seconds",
			shownSettings(b),
		)
	})
}

// readBackupSettings returns the settings that the flags give. Those that are omitted are zero.
func readBackupSettings(s *cmdline.Settings) catalog.Backup {
	seconds := func(name string, least time.Duration) int64 {
		if !s.Given(name) {
			return 0
		}
		return int64(s.Duration(name, least, backup.MaxKeep).Seconds())
	}
	b := catalog.Backup{
		To:           s.Text("to"),
		Endpoint:     s.Text("s3-endpoint"),
		Region:       s.Text("s3-region"),
		Credentials:  s.Text("credentials"),
		KeepSeconds:  seconds("keep", backup.MinKeep),
		EverySeconds: seconds("every", backup.MinEvery),
	}
	for _, key := range s.Items(s.Find("encrypt-to")) {
		b.Recipients = append(b.Recipients, key)
		if !strings.HasPrefix(key, "age1") { // It may be a private key, which must not be sent.
			s.Refuse("--encrypt-to takes public keys of age, which begin with age1")
		}
	}

	// bucket.Metadata is a keyword that stands in place of a file's path.
	if b.Credentials != "" && b.Credentials != bucket.Metadata && !filepath.IsAbs(b.Credentials) {
		s.Refuse("--credentials names a file at the nodes: give its absolute path")
	}
	if s.On("anew") {
		// Any value but 0 asks the cluster for a new series, which begins with a full copy (a base)
		// of every keyspace.
		b.Series = 1
	}
	return b
}

// keepLocationAndKeys fills in the present location and keys where their flags are omitted. The
// flags for S3 describe a location, so they do not pass to another.
func (c *settingsChange) keepLocationAndKeys(isGiven func(flag string) bool) {
	if c.forgetsKeys() {
		c.next.Recipients = c.was.Recipients
	}
	c.next.To = cmp.Or(c.next.To, c.was.To)
	if !c.goesTo(c.was.To, c.next.Endpoint) {
		return
	}
	c.next.Endpoint = cmp.Or(c.next.Endpoint, c.was.Endpoint)
	if !c.goesTo(c.was.To, c.was.Endpoint) {
		return
	}
	if !isGiven("s3-region") {
		c.next.Region = c.was.Region
	}
	if !isGiven("credentials") {
		c.next.Credentials = c.was.Credentials
	}
}

// keepDurations fills in the retention and the interval where their flags are omitted. The nodes
// would do that too, but the costs depend on the values.
func (c *settingsChange) keepDurations() (err error) {
	if c.lastErr != nil && c.next.KeepSeconds == 0 {
		if errors.Is(c.lastErr, client.ErrPrecondition) {
			return exit.New(exit.Precondition, c.lastErr, fixAtNodes)
		}
		return c.lastErr
	}
	c.next, err = c.last.FillIn(c.next, c.was)
	if err != nil {
		return exit.New(exit.Refused, err, "")
	}
	c.next.KeepSeconds = cmp.Or(c.next.KeepSeconds, int64(backup.DefaultKeep.Seconds()))
	c.next.EverySeconds = cmp.Or(c.next.EverySeconds, int64(backup.DefaultEvery.Seconds()))
	return nil
}

// newDirectoryWarning warns of a backup's directory that this machine did not see before. It may be
// a typo, or a mount that is missing.
func newDirectoryWarning(path string) string {
	const check = "check that it is on the file system that you meant"
	if _, err := os.Stat(path); err != nil {
		return "this machine does not see " + path +
			"; if the nodes lacked that directory, they have created it: " + check
	}
	return "the nodes have created the directory " + path + ": " + check
}
