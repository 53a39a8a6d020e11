package backup

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/progress"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/epoch"
	"flotilla/internal/admin/saved"
	"flotilla/raft/wire"
	"flotilla/snapshotstream/archive"
)

// snapshotSave runs "flotilla snapshot save". It writes an archive: one file with a manifest, which
// describes the cluster, and a snapshot of each group. An existing file is replaced only with
// --force.
//
// The snapshot of a group is made by its leader, so one group without a leader fails the whole
// save. With --partial, such groups are left out, and the archive is marked as partial.
func snapshotSave(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	path, policy := s.Args[0], archive.Fresh
	if s.On("force") {
		policy = archive.Replace
	}

	partial := s.On("partial")
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		st, err := c.Status(ctx)
		if err != nil {
			return err
		}

		manifest, err := manifestOf(&st, sh.Version.Version)
		if err != nil {
			return err
		}

		var omitted []wire.GroupID
		var omittedNames string
		if partial {
			omitted, omittedNames = leaderlessGroups(c)
			if len(omitted) > 0 {
				manifest.Program = saved.MarkPartial(manifest.Program)
			}
		}

		file, err := archive.Create(path, manifest, policy)
		if err != nil {
			return err
		}

		p := sh.Progress()
		// There may be much to save, so use BaseCtx, which lacks the command's timeout. SaveWithout
		// saves all groups except the omitted ones. It has its own timeout, for when data
		// stops coming.
		groups, err := c.SaveWithout(c.BaseCtx, file, omitted, func(now client.Saving) {
			reportSaving(p, &now)
		})
		p.End()
		if err != nil {
			return errors.Join(classifySaveError(c, omitted, err), file.Abort())
		}

		return sh.Done("saved to "+path, func() error {
			warnDashFile(sh, path)
			if len(omitted) > 0 {
				sh.PrintNotes([]string{"left out, for lack of a leader: " + omittedNames})
			}
			return printSummary(sh, c.Mode, path, archive.Summary{
				Manifest: manifest,
				Catalog:  file.Catalog(),
				Groups:   groups,
				Sum:      file.Sum(),
				Bytes:    file.Bytes(),
			})
		})
	})
}

// warnDashFile tells the user that the archive went into a file named "-". Other commands take that
// name for standard output.
func warnDashFile(sh *shell.Shell, path string) {
	if path == "-" {
		fmt.Fprintln(sh.Err, "flotilla: the backup is in the file ./-, not on standard output")
	}
}

// reportSaving shows the progress of the group that is being saved. The group is waiting for its
// snapshot, has been saved, or is being transferred.
func reportSaving(p *progress.Progress, saving *client.Saving) {
	what := fmt.Sprintf("group %s (%d of %d)", shell.GroupLabel(saving.Header.Group, saving.Keyspace), saving.Nth, saving.Of)
	switch {
	case saving.Header.Index == 0:
		// The group's header has not arrived yet.
		p.Waiting(what + ": the node that leads it writes its snapshot")
	case saving.Saved:
		// The summary lists every group, so none needs a permanent line here.
		p.Working(what + ": saved")
	default:
		p.Transferred(what, saving.Done, saving.Total)
	}
}

// leaderlessGroups returns the groups that a survey of all nodes shows in the state leaderless.
// names lists them in words, for messages.
func leaderlessGroups(c connect.Connection) (ids []wire.GroupID, names string) {
	ctx, cancel := context.WithTimeout(c.BaseCtx, c.Timeout)
	defer cancel()
	// A failed survey gives no groups, and the save then reports the problem.
	st, _ := c.Survey(ctx)
	keyspaces := map[wire.GroupID]string{}
	for _, k := range st.Keyspaces {
		keyspaces[k.Group] = k.Name
	}

	var list []string
	for _, g := range st.Groups {
		// An only voter that is held serves no client, but leads, and can be saved.
		if g.State != protocol.GroupLeaderless || g.Leader != wire.NoNode {
			continue
		}
		ids = append(ids, g.ID)
		if keyspaces[g.ID] != "" {
			list = append(list, "keyspace "+keyspaces[g.ID])
		} else if g.ID == wire.MetadataGroup {
			list = append(list, "group 0 (any changes that the reachable nodes do not know)")
		} else {
			list = append(list, "group "+g.ID.String())
		}
	}
	return ids, strings.Join(list, ", ")
}

// classifySaveError adds an exit code and a hint to the error of a save that has failed because a
// group has no leader, or was deleted meanwhile. It returns any other error unchanged.
// omitted has the groups that the save has left out.
func classifySaveError(c connect.Connection, omitted []wire.GroupID, err error) error {
	if e, ok := errors.AsType[*client.Error](err); ok && e.Class == protocol.ClassUnavailable {
		// Advise --partial only if it would leave out other groups than this save has.
		ids, names := leaderlessGroups(c)
		if len(ids) > 0 && !slices.Equal(ids, omitted) {
			return exit.New(
				exit.Unavailable,
				fmt.Errorf("nothing was saved, because there is no leader in %.400s", names),
				"start the nodes that are down, or save the rest with --partial",
			)
		}
	}

	// The save leaves out a deleted group, but only if group 0 confirms the deletion.
	if remote, ok := errors.AsType[*wire.Error](err); ok && remote.Code == wire.CodeUnknownGroup {
		return exit.New(
			exit.Unavailable,
			fmt.Errorf("%w; nothing was saved", err),
			fmt.Sprintf("was group %d deleted meanwhile? save again", remote.Group),
		)
	}
	return err
}

// manifestOf makes a backup's manifest from the status at the start of the save.
func manifestOf(st *client.Status, program string) (archive.Manifest, error) {
	m := archive.Manifest{
		Cluster: st.Cluster,
		Epoch:   epoch.Epoch(st.Epoch),
		Saved:   time.Now().UTC().Truncate(time.Second),
		Program: program,
	}
	var err error
	m.ClusterID, err = clusterIDOf(st)
	return m, err
}

// clusterIDOf parses the id in a status.
func clusterIDOf(st *client.Status) (wire.ClusterID, error) {
	id, err := hex.DecodeString(st.ClusterID)
	if err != nil || len(id) != len(wire.ClusterID{}) {
		return wire.ClusterID{}, fmt.Errorf("the cluster says that its id is %q", st.ClusterID)
	}
	return wire.ClusterID(id), nil
}
