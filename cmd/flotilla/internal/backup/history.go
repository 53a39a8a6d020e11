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
	"go.etcd.io/etcd/api/v3/mvccpb"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/escape"
	"flotilla/cmd/flotilla/internal/etcdclient"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/format/mvccwire"
	"flotilla/server/backup"
)

// pastCommands returns "flotilla backup history" and "flotilla backup get".
func pastCommands(sh *shell.Shell) []*cli.Command {
	const from = "the backup's `PLACE`, a directory or s3://BUCKET/PREFIX; a cluster is then asked only whose NAME is, if one answers (default: the cluster's)"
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
				cmdline.Text("until", "", "the `TIME` at which to end (default: the end of the backup)"),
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
	if !s.Given("since") {
		s.Refuse("give --since TIME, such as --since '1 day ago'")
	} else if !q.Until.IsZero() && q.Until.Before(q.Since) {
		s.Refuse("--until is before --since")
	}

	return withPast(ctx, sh, s, func(x *past) error {
		shipped := x.awaitShipping(backup.Moment{Time: q.Until})
		var h *backup.KeyHistory
		err := x.read(func(ctx context.Context) (err error) {
			q.Name, q.Only = x.name, x.group
			q.Groups, err = x.groups(ctx)
			if err == nil {
				q.TakenOver = x.takenOver
				h, err = x.reader.KeyHistory(ctx, q)
			}
			if err != nil || h.MayLackWrites {
				return err
			}
			// Damage after --until must not end the command, but it may hide a takeover.
			isTakenOver, err := x.isTakenOver(ctx, h.Group, h.Latest, shipped)
			h.MayLackWrites = isTakenOver || err != nil
			return nil
		})
		if err != nil {
			return err
		}
		defer h.Close()

		reach := h.Complete
		if h.Latest {
			reach, err = shipped.complete(h.Group, h.Revision, reach)
			if err != nil {
				return err
			}
		}
		if limit := cmp.Or(q.Until, time.Now()); reach.After(limit) {
			reach = limit
		}
		if reach.Before(q.Since) {
			return x.endsEarly(reach, "give --since an earlier time")
		}
		if x.isOwn && x.group == 0 && x.live.Group != 0 && x.live.Group != h.Group && h.Latest && !reach.Equal(q.Until) {
			sh.PrintNotes([]string{x.name + " was restored after the end of this list, and the backup has no base of the result yet"})
		}
		return x.stream(func(out io.Writer) error { return printHistory(x.BaseCtx, out, x.Mode, h, reach) })
	})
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

func formatTime(t time.Time) string { return t.UTC().Format(TimeLayout) }

// changeJSON is the JSON form of a change, or of a key that follows a marker.
type changeJSON struct {
	Type backup.EntryKind `json:"type"`
	Time string           `json:"time"`
	etcdclient.PairJSON
	Copied bool `json:"copied,omitempty"`
}

// markerJSON is the JSON form of a marker, and of the last line, whose type is "end".
type markerJSON struct {
	Type     backup.EntryKind `json:"type"`
	Time     string           `json:"time"`
	Revision int64            `json:"revision"`
	After    string           `json:"after,omitempty"`
	// MayLackWrites is set only in the last line.
	MayLackWrites bool `json:"may_lack_writes,omitempty"`
}

// printHistory prints the entries of h, and then that they are complete up to reach.
func printHistory(ctx context.Context, out io.Writer, mode string, h *backup.KeyHistory, reach time.Time) error {
	for e, err := range h.All() {
		err = errors.Join(err, ctx.Err())
		if err == nil {
			err = printEntry(out, mode, e)
		}
		if err != nil {
			return err
		}
	}
	end := markerJSON{Type: "end", Time: formatTime(reach), Revision: h.Revision, MayLackWrites: h.MayLackWrites}
	return printLine(out, mode, end, func() string {
		if end.MayLackWrites {
			return fmt.Sprintf("%s  revision %d: the list ends here; by this time there may have been further writes, at another site or lost in a recovery",
				end.Time, end.Revision)
		}
		return fmt.Sprintf("%s  revision %d: the list is complete up to this time", end.Time, end.Revision)
	})
}

func printEntry(out io.Writer, mode string, e backup.Entry) error {
	at := formatTime(time.UnixMilli(e.Time))
	if e.Pair.Key != nil {
		return printLine(out, mode, changeJSON{e.Kind, at, pairAsJSON(e.Pair), e.Copied}, func() string {
			if e.Copied {
				at = "copied " + at
			}
			switch e.Kind {
			case backup.EntryDelete:
				return fmt.Sprintf("%s  revision %d: delete %s", at, e.Revision, escape.Bytes(e.Pair.Key))
			case backup.EntryState:
				return "    " + describePair(e.Pair)
			}
			return fmt.Sprintf("%s  revision %d: put %s", at, e.Revision, describePair(e.Pair))
		})
	}

	marker := markerJSON{Type: e.Kind, Time: at, Revision: e.Revision}
	if e.After != 0 {
		marker.After = formatTime(time.UnixMilli(e.After))
	}
	return printLine(out, mode, marker, func() string {
		what := map[backup.EntryKind]string{
			backup.EntryBegin:    "the backup of this keyspace begins here",
			backup.EntryRestore:  "the keyspace was restored, and the backup lacks any changes since " + marker.After,
			backup.EntryTakeover: "the keyspace was replaced after another site had taken the writes, which are not listed",
			backup.EntryGap:      "the backup lacks the changes since " + marker.After,
			backup.EntryRecovery: "the keyspace was recovered or promoted, and may have lost writes",
		}[e.Kind]
		return fmt.Sprintf("%s  revision %d: %s; of the selected keys, only those indented below exist", at, e.Revision, what)
	})
}

// describePair returns "KEY = VALUE", with the lease if there is one.
func describePair(p mvccwire.KeyValue) string {
	return escape.Bytes(p.Key) + describeLease(p.Lease) + " = " + escape.Bytes(p.Value)
}

func describeLease(id int64) string {
	if id == 0 {
		return ""
	}
	return fmt.Sprintf(" (lease %s)", etcdclient.LeaseID(id))
}

func pairAsJSON(p mvccwire.KeyValue) etcdclient.PairJSON {
	return etcdclient.PairAsJSON(&mvccpb.KeyValue{
		Key: p.Key, Value: p.Value, Lease: p.Lease,
		CreateRevision: p.CreateRevision, ModRevision: p.ModRevision, Version: p.Version,
	})
}

func backupGet(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	keys, moment := etcdclient.ReadKeys(s, 1), readRequiredMoment(s)
	if keys.End != nil && s.Text("output") == "raw" {
		s.Invalid(s.Find("output"), "raw is for one key, not for --prefix")
	}

	return withPast(ctx, sh, s, func(x *past) error {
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
	for pair, err := range state.Pairs(keys) {
		err = errors.Join(err, x.BaseCtx.Err())
		if err == nil {
			err = printLine(out, x.Mode, pairAsJSON(pair), func() string { return describePair(pair) })
		}
		if err != nil {
			return err
		}
	}
	return nil
}
