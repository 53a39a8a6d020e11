package cluster

import (
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/internal/admin/disaster"

	"github.com/urfave/cli/v2"
)

// backupFlags are the flags with which `cluster recover` reads the backup.
func backupFlags() []cli.Flag { return nil }

// backupFor reads backupFlags, and returns the function that makes the backup's part of a recovery. The caller calls release at the end.
func backupFor(*cmdline.Settings) func(connect.Connection) (_ disaster.Backup, release func()) {
	return func(connect.Connection) (disaster.Backup, func()) { return nil, func() {} }
}
