package backup

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/urfave/cli/v2"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/etcdclient"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/operator/tenantpast"
	"flotilla/server/backup"
)

// pastCommands returns "flotilla backup history" and "flotilla backup get".
func pastCommands(sh *shell.Shell) []*cli.Command {
	const from = "the backup's `LOCATION`, a directory or s3://BUCKET/PREFIX; a cluster is then asked only whose NAME is, if one answers (default: the cluster's)"
	group := func() cli.Flag {
		return cmdline.Text("group", "", "read the keyspace with this group `ID`, even if it was another tenant's (default: the present tenant's)")
	}
	return []*cli.Command{
		{
			Name:      "history",
			ArgsUsage: "NAME KEY",
			Usage:     "list each change of KEY with its time, revision and value, also across compactions",
			Flags: sourceFlags(from, etcdclient.PrefixFlag(),
				cmdline.Text("since", "", "the `TIME` at which to begin, like 2026-03-01T12:00:00Z or '1 day ago'"),
				cmdline.Text("until", "", "the `TIME` at which to end (default: now)"),
				cmdline.Text("values", valuesShort,
					"`HOW` the text shows values: short, whole, or diff for what each change has altered"),
				group()),
			Action: sh.Action(backupHistory),
		},
		{
			Name:      "get",
			ArgsUsage: "NAME KEY",
			Usage:     "read KEY as it was at a time or a revision; -o raw prints only the value",
			Flags:     sourceFlags(from, append(momentFlags(), etcdclient.PrefixFlag(), group())...),
			Action:    sh.Action(backupGet),
		},
	}
}

func backupHistory(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	q := backup.KeyQuery{Keys: etcdclient.ReadKeys(s, 1), Since: readTime(s, "since"), Until: readTime(s, "until")}
	values := s.OneOf("values", valuesShort, valuesWhole, valuesDiff)
	q.WithPrevious = values == valuesDiff
	if !s.Given("since") {
		s.Refuse("give --since TIME, such as --since '1 day ago'")
	} else if !q.Until.IsZero() && q.Until.Before(q.Since) {
		s.Refuse("--until is before --since")
	}

	return withPast(ctx, sh, s, func(x *past) error {
		shipped := x.awaitShipping(backup.Moment{Time: q.Until})
		var h *backup.KeyHistory
		err := x.read(func(ctx context.Context) (err error) {
			h, err = x.tenant.History(ctx, &q, shipped)
			return err
		})
		if err != nil {
			return err
		}
		defer h.Close()
		return x.showHistory(q, h, historyFormat{x.Mode, values}, shipped)
	})
}

// showHistory prints h, and then fails if it may lack a change that q asks for.
func (x *past) showHistory(q backup.KeyQuery, h *backup.KeyHistory, format historyFormat, shipped tenantpast.Shipping) error {
	end, err := x.tenant.EndOf(x.BaseCtx, h, q.Until, shipped)
	lost := x.classifyRefusal(err)
	if end.Reach.Before(q.Since.Truncate(time.Millisecond)) {
		switch {
		case lost != nil:
			return lost
		case h.Missing != nil:
			return x.checkComplete(h, end)
		}
		return x.endsEarly(end.Reach, "give --since an earlier time")
	}
	if err := x.stream(func(out io.Writer) error { return format.printHistory(x.BaseCtx, out, h, end) }); err != nil {
		return err
	}

	notes := historyNotes(q, h)
	if end.IsUnconfirmed {
		notes = append(notes, "the list ends with this backup, at "+formatTime(end.Reach)+"; no cluster could be "+
			"asked about later changes")
	}
	if end.IsEarly && q.Until.IsZero() && x.tenant.IsOwn && x.group == 0 && x.live.Group != 0 && x.live.Group != h.Group {
		notes = append(notes, x.name+" was restored after the end of this list, and the backup has no base of the result yet")
	}
	x.sh.PrintNotes(notes)
	return cmp.Or(lost, x.checkComplete(h, end))
}

// checkComplete returns the error with which "backup history" ends after it has printed h, or nil
// if no change of the period can be missing.
func (x *past) checkComplete(h *backup.KeyHistory, end tenantpast.HistoryEnd) error {
	incomplete := func(reason error, hint string) error {
		return exit.Named(exit.Precondition, "incomplete", fmt.Errorf("the history is incomplete: %w", reason), hint)
	}
	switch {
	case h.Missing != nil:
		return incomplete(h.Missing, "choose --since and --until on one side of that; "+
			"another site or a former location of the backup may have the rest, which --from reads")
	case h.MayMissWrites:
		return incomplete(
			fmt.Errorf("%s may have had further writes in this period, at another site or lost in a recovery", x.name),
			"if another site took the writes, read its backup with --from; before a recovery, give an earlier --until")
	case end.IsEarly:
		return incomplete(
			fmt.Errorf("the backup is known to have the changes of %s only up to %s", x.name, formatTime(end.Reach)),
			"--until "+formatTime(end.Reach)+" asks for no more; "+
				"if the keyspace runs, 'flotilla status' says why its backup is behind")
	}
	return nil
}

// stream calls write with a buffer in front of stdout, for output of any length.
func (x *past) stream(write func(io.Writer) error) error {
	out := &lineBuffer{bufio.NewWriterSize(x.sh.Out, 64<<10)}
	return errors.Join(write(out), out.Flush())
}

// lineBuffer passes each Write on in one piece, because stdout escapes what it gets, and so must
// not get half of a character.
type lineBuffer struct{ *bufio.Writer }

func (b *lineBuffer) Write(p []byte) (int, error) {
	if len(p) > b.Available() {
		if err := b.Flush(); err != nil {
			return 0, err
		}
	}
	return b.Writer.Write(p)
}

// printLine prints text, or v in the mode "json".
func printLine(out io.Writer, mode string, v any, text func() string) error {
	if mode == "json" {
		return shell.PrintJSON(out, v)
	}
	_, err := fmt.Fprintln(out, text())
	return err
}

func backupGet(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	keys, moment := etcdclient.ReadKeys(s, 1), readRequiredMoment(s)
	if keys.End != nil && s.Text("output") == "raw" {
		s.Invalid(s.Find("output"), "raw is for one key, not for --prefix")
	}

	return withPast(ctx, sh, s, func(x *past) error {
		x.revisionFlag = "--revision"
		state, err := x.stateAt(moment)
		if err != nil {
			return err
		}
		defer state.Close()
		if keys.End != nil {
			return x.stream(func(out io.Writer) error { return x.printPairs(out, state, keys) })
		}

		for pair, err := range state.Pairs(keys) {
			switch {
			case err != nil:
				return err
			case x.Mode == "raw":
				_, err = sh.Binary().Write(pair.Value)
				return err
			}
			return sh.Show(x.Mode, escape.Bytes(pair.Value), pairAsJSON(pair))
		}
		return exit.Named(exit.Precondition, "not_found",
			fmt.Errorf("keyspace %s had no key %q at revision %d", x.name, keys.Key, state.Revision),
			"'flotilla backup history' shows when it existed")
	})
}

func (x *past) printPairs(out io.Writer, state *backup.State, keys mvccwire.KeyRange) error {
	whole := historyFormat{values: valuesWhole}
	for pair, err := range state.Pairs(keys) {
		err = errors.Join(err, x.BaseCtx.Err())
		if err == nil {
			err = printLine(out, x.Mode, pairAsJSON(pair), func() string { return whole.describePair(pair) })
		}
		if err != nil {
			return err
		}
	}
	return nil
}
