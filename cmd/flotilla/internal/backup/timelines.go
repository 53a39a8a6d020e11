package backup

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/server/backup"
)

// isOwnBackup reports whether r, which was opened from source, reads the timeline that the cluster
// writes to.
func isOwnBackup(c connect.Connection, r *backup.Reader, source backup.Source) bool {
	return clusterOf(c).IsOwnBackup(c.BaseCtx, source, r.Timeline())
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

	t := shell.NewTable("timeline", "name", "began", "last written", "note")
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
