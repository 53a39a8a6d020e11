package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/admin/ops"

	"github.com/urfave/cli/v2"
)

// settleCommand returns "backup settle", which ends the warning about the writes that an earlier
// timeline of the backup has and the cluster lacks.
func settleCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name:      "settle",
		ArgsUsage: "[NAME]",
		Usage:     "do without the writes that only an earlier timeline of the backup holds; deletes nothing",
		Flags: connect.FlagsWithTimeout("1m", "`DURATION` to wait for the cluster, which reads the backup",
			cmdline.Text("life", "", "only the timeline with this `ID`, or a prefix of it"),
			cmdline.Toggle("dry-run", "only list those writes, with the commands that bring them back"),
			shell.YesFlag()),
		Action: sh.Action(backupSettle),
	}
}

// settledLine is the JSON form of a line of "backup settle".
type settledLine struct {
	ops.MissingWrites
	Command string `json:"command"`
}

func backupSettle(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	q := ops.MissingWritesRequest{Timeline: strings.ToLower(s.Text("life")), Keyspace: readOptionalName(s)}
	dryRun, yes := s.On("dry-run"), s.On("yes")
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		list, err := ops.ShowMissingWrites.Call(ctx, c, q)
		if err == nil && !dryRun && len(list.Keyspaces) > 0 {
			loss := shell.Loss{
				Question: "Do without them?",
				Costs:    []string{describeSettling(list)},
				Yes:      yes,
			}
			err = c.ConfirmAndRun(sh, loss, func(ctx context.Context) (err error) {
				if !yes {
					if err := checkStillListed(ctx, c, q, list); err != nil {
						return err
					}
				}
				list, err = ops.SettleMissingWrites.Call(ctx, c, q)
				return err
			})
		}
		if err != nil {
			return err
		}
		return printMissingWrites(sh, c.Mode, list)
	})
}

// checkStillListed fails if q covers other writes now than those that the question has shown.
func checkStillListed(ctx context.Context, c connect.Connection, q ops.MissingWritesRequest, shown ops.MissingWritesList) error {
	now, err := ops.ShowMissingWrites.Call(ctx, c, q)
	if err == nil && (now.More != shown.More || !slices.Equal(now.Keyspaces, shown.Keyspaces)) {
		changed := errors.New("nothing was settled, because the list has changed since you were asked to confirm")
		return exit.New(exit.Precondition, changed, "repeat the command")
	}
	return err
}

func describeSettling(list ops.MissingWritesList) string {
	what := "earlier changes"
	if name := list.Keyspaces[0].Keyspace; name != "" {
		what = "writes of keyspace " + name
	}
	if others := uint64(len(list.Keyspaces)-1) + list.More; others > 0 {
		what += fmt.Sprintf(" and of %d more", others)
	}
	return "status no longer warns that the cluster lacks " + what + "; they stay in the backup"
}

func printMissingWrites(sh *shell.Shell, mode string, list ops.MissingWritesList) (err error) {
	if list.More > 0 {
		sh.PrintNotes([]string{fmt.Sprintf("%d more are not listed", list.More)})
	}
	t := shell.NewTable("name", "revision", "command")
	for _, k := range list.Keyspaces {
		line := settledLine{k, k.Command().String()}
		t.Row(cmp.Or(k.Keyspace, "-"), fmt.Sprint(k.Revision), line.Command)
		if mode == "json" {
			err = errors.Join(err, shell.PrintJSON(sh.Out, line))
		}
	}
	switch {
	case mode == "json":
		return err
	case len(list.Keyspaces) == 0:
		return sh.Show(mode, "there is nothing to settle", nil)
	}
	return sh.PrintTable(t)
}
