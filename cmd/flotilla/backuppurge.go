package main

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/urfave/cli/v2"

	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/raft/wire"
	"flotilla/server/backup"
)

func purgeCommand(sh *shell, from string) *cli.Command {
	return &cli.Command{
		Name: "purge", ArgsUsage: "NAME", Usage: "remove a deleted keyspace from the backup for good, before the retention does",
		Flags: sourceFlags(from,
			cmdline.Toggle("earlier", "if the name is in use, remove the deleted keyspaces that had it before"),
			cmdline.Toggle("force", "with --from, remove it although it was never deleted, as in the backup of a lost cluster"),
			cmdline.Toggle("yes", "confirm it; needed where there is no terminal to ask on")),
		Action: cmdline.Action(sh.backupPurge),
	}
}

func (sh *shell) backupPurge(ctx context.Context, s *cmdline.Settings) error {
	name, earlier, force, yes := readKeyspaceNames(s, 1)[0], s.On("earlier"), s.On("force"), s.On("yes")
	if force && (earlier || s.Text("from") == "") {
		s.Refuse("--force is for the backup of a cluster that is gone: it needs --from, and does not go with --earlier")
	}
	return withBackup(ctx, sh, s, func(c connection, r *backup.Reader) error {
		all, err := r.Groups(c.base, name)
		ids := all
		if err == nil && !force && c.Client != nil {
			ids, err = c.deletedAmong(all)
		} else if err == nil && !force {
			ids, err = r.Deleted(c.base, all)
		}
		switch {
		case err != nil:
			return err
		case len(all) == 0:
			return fmt.Errorf("%w: it has no keyspace %s", backup.ErrNoMoment, name)
		case len(ids) == 0 || len(ids) < len(all) && !earlier:
			return fail(exitRefused, fmt.Errorf("keyspace %s, or a %s-replaced-GROUP, is not deleted", name, name),
				"delete it first; --earlier takes only the deleted keyspaces of that name, and --force is for the backup of a lost cluster")
		case !yes:
			if err := sh.confirm(c.base, fmt.Sprintf("Remove keyspace %s (groups %v) from the backup for good?", name, ids)); err != nil {
				return err
			}
		}
		done, err := r.Purge(c.base, ids)
		if is[*backup.ObjectError](err) {
			return fail(exitCorrupt, err, "all else is purged; this pack may have data of any keyspace, so delete it yourself or wait for the retention")
		} else if errors.Is(err, context.Canceled) {
			return err
		} else if err != nil {
			return fail(exitUnavailable, err, "a part may be purged already: check that you may write and delete there, and repeat the command")
		}
		others, err := r.OtherLives(c.base)
		if err != nil {
			return fail(exitUnavailable, err, "this life is purged; see whether there are others: flotilla backup lives")
		}
		for _, life := range others {
			sh.tellNotes([]string{fmt.Sprintf("the place also has the life %s, which is not purged: see 'flotilla backup list %s --life %.8s'", life, name, life)})
		}
		return sh.doneAs(c.mode, fmt.Sprintf("keyspace %s is purged: %s in %d objects and %d packs", name, progress.Size(done.Bytes), done.Objects, done.Packs), done)
	})
}

// deletedAmong returns those of the groups that are no keyspaces of the cluster any more.
func (c connection) deletedAmong(ids []wire.GroupID) ([]wire.GroupID, error) {
	ctx, cancel := context.WithTimeout(c.base, c.timeout)
	defer cancel()
	live, err := c.Keyspaces(ctx)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(slices.Clone(ids), func(id wire.GroupID) bool {
		return slices.ContainsFunc(live, func(k protocol.KeyspaceStatus) bool { return k.Group == id })
	}), nil
}
