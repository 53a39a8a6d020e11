package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/status/selection"
	"flotilla/server/backup"
)

// currentTimeline returns the id of the timeline that the cluster is backed up to. A timeline is
// one history of a cluster, with its own folder in the backup. Each restore or recovery of the
// cluster starts a new timeline.
func currentTimeline(ctx context.Context, c connect.Connection) (string, error) {
	b, err := c.BackupSettings(ctx)
	if err != nil {
		return "", err
	}
	st, err := c.Status(selection.With(ctx, selection.Set{}))
	if err != nil {
		return "", err
	}
	// If the settings name no timeline, the timeline's id is that of the cluster.
	return cmp.Or(b.Timeline, st.ClusterID), nil
}

// isOwnBackup reports whether r reads the cluster's current timeline. source is the backup that the
// flags have chosen, in which an empty field means that its flag was not given. The answer matters
// because a group in any other timeline is unrelated to the cluster's group of the same number.
func isOwnBackup(c connect.Connection, r *backup.Reader, source backup.Source) bool {
	if source.URL != "" {
		return false // A backup that --from names counts as foreign.
	}
	if source.Cluster == "" && source.Timeline == "" {
		return true // No flag has chosen another life.
	}
	ctx, cancel := context.WithTimeout(c.BaseCtx, c.Timeout)
	defer cancel()
	own, err := currentTimeline(ctx, c)
	return err == nil && own == r.Timeline()
}

// suggestOtherTimelines returns err with a hint that names the other timelines in the backup, if
// err says that r's timeline lacks the keyspace name or the requested point in time. Otherwise it
// returns err unchanged. After a cluster is rebuilt, the data that the user wants is often in the
// previous timeline.
func suggestOtherTimelines(ctx context.Context, r *backup.Reader, name string, err error) error {
	// ErrNoMoment says that the timeline lacks what was asked for. If the cause is a faulty object
	// in the backup (ObjectError), choosing another timeline would not help.
	if !errors.Is(err, backup.ErrNoMoment) || exit.HasCause[*backup.ObjectError](err) {
		return err
	}
	others, _ := r.OtherTimelines(ctx) // If this fails, err is returned without the hint.
	if len(others) == 0 {
		return err
	}
	return exit.New(exit.Precondition, err, fmt.Sprintf("the backup has several timelines, and only timeline %s was "+
		"read; choose another with --life %s; 'flotilla backup lives' shows their dates, and 'flotilla backup list %s --life ID' what each can restore",
		r.Timeline(), strings.Join(others, " or --life "), name))
}

// backupTimelines runs "flotilla backup lives", which lists the timelines in a backup. Without
// --from, source.URL is empty, and the cluster is asked where its own backup is. With --from, no
// cluster is needed.
func backupTimelines(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	source := backup.Source{Location: readLocation(s)}
	if source.URL == "" {
		return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
			own, err := ownSource(ctx, c, source)
			if err != nil {
				return err
			}
			return printTimelines(c.BaseCtx, sh, c.Mode, own)
		})
	}

	mode := shell.ReadOutput(s, sh)
	if err := s.Err(); err != nil {
		return err
	}
	ctx, stop := shell.UntilSignal(ctx)
	defer stop()
	return printTimelines(ctx, sh, mode, source)
}

// listedTimeline is the JSON form of one line that "flotilla backup lives" prints. Present marks
// the timeline that the cluster currently writes to.
type listedTimeline struct {
	backup.Timeline
	Present bool `json:"present,omitzero"`
}

func printTimelines(ctx context.Context, sh *shell.Shell, mode string, source backup.Source) error {
	timelines, err := backup.Timelines(ctx, source.Location)
	if err != nil {
		return classifyBackupError(err)
	}

	t := shell.NewTable("life", "name", "began", "last written", "note")
	t.Minor("began")
	for _, l := range timelines {
		line := listedTimeline{Timeline: l, Present: l.ID == source.Timeline}
		note := ""
		if line.Present {
			note = "current"
		}
		t.Row(l.ID, l.Name, l.Began.Format(time.RFC3339), l.Last.Format(time.RFC3339), note)
		if mode == "json" {
			err = errors.Join(err, shell.PrintJSON(sh.Out, line))
		}
	}
	if mode == "json" {
		return err
	}
	return sh.PrintTable(t)
}
