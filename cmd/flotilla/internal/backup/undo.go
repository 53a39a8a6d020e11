package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/cmd/flotilla/internal/cmdline"
	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/etcdclient"
	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/operator/undo"
	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/phrase"
	"flotilla/server/backup"
)

// UndoCommand returns "flotilla keyspace undo".
func UndoCommand(sh *shell.Shell) *cli.Command {
	return &cli.Command{
		Name:      "undo",
		ArgsUsage: "NAME KEY",
		Usage:     "put KEY back as the backup has it at a time or a revision; other keys, and all clients, are left alone",
		Flags: sourceFlags("the backup's `PLACE`, a directory or s3://BUCKET/PREFIX (default: the cluster's)",
			slices.Concat(momentFlags(), []cli.Flag{
				etcdclient.PrefixFlag(),
				cmdline.Toggle("delete-newer", "also delete the selected keys that did not exist then"),
				cmdline.Toggle("dry-run", "only show the difference"),
				cmdline.Toggle("yes", "do not ask; required without a terminal"),
			}, etcdclient.PortFlags())...),
		Action: sh.Action(keyspaceUndo),
	}
}

// rateWait is how long a transaction may wait for the keyspace's write rate. At the lowest rate,
// one of the default size takes 96 s.
const rateWait = 2 * time.Minute

// undoer is one run of "keyspace undo". Package undo compares and writes the keys. undoer checks
// that the keyspace can take the writes, shows the difference, and asks.
type undoer struct {
	*past
	etcd                     liveKeyspace
	keys                     mvccwire.KeyRange
	moment                   backup.Moment
	deleteNewer, dryRun, yes bool
}

// undoResult is the JSON form of the last line.
type undoResult struct {
	// Type is "undone", or "plan" if nothing was written.
	Type          string `json:"type"`
	Keyspace      string `json:"keyspace"`
	SavedRevision int64  `json:"saved_revision"`
	Recreate      int    `json:"recreate"`
	Revert        int    `json:"revert"`
	Delete        int    `json:"delete"`
	Keep          int    `json:"keep"`
	Skip          int    `json:"skip"`
	Transactions  int    `json:"transactions"`
	// Revision is that of the last transaction.
	Revision int64 `json:"revision,omitempty"`
}

func keyspaceUndo(ctx context.Context, sh *shell.Shell, s *cmdline.Settings) error {
	x := undoer{
		past:        &past{sh: sh, name: shell.ReadKeyspaceNames(s, 1)[0]},
		keys:        etcdclient.ReadKeys(s, 1),
		moment:      readRequiredMoment(s),
		deleteNewer: s.On("delete-newer"),
		dryRun:      s.On("dry-run"),
		yes:         s.On("yes"),
	}
	source := readSource(s)
	return connect.WithClient(ctx, sh, s, func(ctx context.Context, c connect.Connection) error {
		if err := x.describe(c); err != nil {
			return err
		}
		if x.live.Group == 0 {
			return exit.Named(exit.Precondition, "no_keyspace", fmt.Errorf("there is no keyspace %s", x.name),
				"'flotilla keyspace restore "+x.name+"' brings back one that was deleted")
		}
		return x.open(ctx, source, func(*past) error {
			return x.withLiveKeyspace(s, x.run)
		})
	})
}

func (x *undoer) run() error {
	// Check the keyspace and its etcd port first, because reading the backup may take long.
	if err := x.checkWritable(nil); err != nil {
		return err
	}
	if _, err := x.etcd.Range(x.BaseCtx, &pb.RangeRequest{Key: x.keys.Key, CountOnly: true}); err != nil {
		return err
	}
	plan, savedRevision, err := x.compare()
	if err != nil {
		return err
	}
	defer plan.Close()
	// With --delete-newer, an empty selection is what a finished undo may leave for its repetition.
	if plan.Compared == 0 && !x.deleteNewer {
		return exit.Named(exit.Precondition, "not_found",
			fmt.Errorf("keyspace %s had no such key at revision %d, and has none now: nothing was changed", x.name, savedRevision),
			"check the key and the moment; without --prefix, only that exact key is selected")
	}
	if err := x.stream(func(out io.Writer) error { return x.printDifferences(out, plan.Differences()) }); errors.Is(err, syscall.EPIPE) {
		return exit.New(exit.Precondition, errors.New("the output was closed before the end of the difference: nothing was changed"),
			"let the reader take all of it, or write it to a file")
	} else if err != nil {
		return err
	}

	n := plan.Counts
	result := undoResult{
		Type: "plan", Keyspace: x.name, SavedRevision: savedRevision,
		Recreate: n[undo.Recreate], Revert: n[undo.Revert], Delete: n[undo.Delete], Keep: n[undo.Keep], Skip: n[undo.Skip],
	}
	x.sh.PrintNotes(result.leftAlone())
	if plan.Writes() == 0 {
		which := "no selected key"
		if result.Keep+result.Skip > 0 {
			which = "no other selected key"
		}
		return x.sh.Show(x.Mode, fmt.Sprintf(
			"nothing to undo: %s differs from revision %d; to undo that revision itself, choose an earlier moment",
			which, savedRevision), result)
	}
	if err := x.checkWritable(plan); err != nil {
		return err
	}
	limits := x.limits()
	result.Transactions, err = plan.Transactions(limits)
	if err != nil {
		return err
	}
	if result.Transactions > 1 {
		x.sh.Warn([]string{fmt.Sprintf(
			"this takes %d transactions, each of one object of Kubernetes or of at most %d keys and %s, so clients may see it half done; "+
				"if it is interrupted, repeat it with --revision %d and without --at",
			result.Transactions, limits.Operations, phrase.Size(int64(limits.Bytes)), savedRevision)})
	}
	if x.dryRun {
		return x.sh.Show(x.Mode, "dry run: this would "+result.changes("recreate", "revert", "delete"), result)
	}
	return x.confirmAndApply(plan, limits, result)
}

// compare reads the saved state, and compares it with the live keys.
func (x *undoer) compare() (_ *undo.Plan, savedRevision int64, _ error) {
	state, err := x.stateAt(x.moment)
	if err != nil {
		return nil, 0, err
	}
	defer state.Close()
	bar := x.sh.Progress()
	defer bar.End()
	plan, err := undo.Compare(x.BaseCtx, x.etcd, undo.Request{
		Keys:        x.keys,
		Saved:       state.Pairs(x.keys),
		DeleteNewer: x.deleteNewer,
		Progress: func(keys int) {
			if keys%1000 == 0 {
				bar.Working(fmt.Sprintf("comparing: %d keys so far", keys))
			}
		},
	})
	if fileutil.IsDiskFull(err) {
		err = classifyBackupError(fmt.Errorf("%w: %w", backup.ErrScratch, err))
	}
	return plan, state.Revision, err
}

func (x *undoer) confirmAndApply(plan *undo.Plan, limits undo.Limits, result undoResult) error {
	if !x.yes {
		question := fmt.Sprintf("In keyspace %s, %s?", x.name, result.changes("recreate", "revert", "delete"))
		if err := x.sh.Confirm(x.BaseCtx, question); err != nil {
			return err
		}
		if err := x.checkWritable(plan); err != nil {
			return err
		}
	}

	x.etcd.ExtendTimeout(rateWait)
	bar := x.sh.Progress()
	bar.Waiting(fmt.Sprintf("writing: 0 of %d keys", plan.Writes()))
	done, err := plan.Apply(x.BaseCtx, x.etcd, limits, func(p undo.Progress) {
		bar.Working(fmt.Sprintf("writing: %d of %d keys", p.Keys, plan.Writes()))
	})
	bar.End()
	if err != nil {
		return x.explainFailure(err, done, plan.Writes(), result.SavedRevision)
	}
	result.Type, result.Revision = "undone", done.Revision
	return x.sh.ShowDone(x.Mode, fmt.Sprintf("keyspace %s: %s at revision %d",
		x.name, result.changes("recreated", "reverted", "deleted"), done.Revision), result)
}

// explainFailure says how much of the undo is done, and how to go on. The exit code is exit.Unknown
// unless nothing was written, or a signal has ended the command.
func (x *undoer) explainFailure(err error, done undo.Progress, total int, savedRevision int64) error {
	e := *exit.Classify(err)
	// A relative time would select another state at the next try.
	sameMoment := fmt.Sprintf("--revision %d and without --at", savedRevision)
	repeat := "repeat the command with " + sameMoment + ", which compares the keys again"
	switch {
	case exit.HasCause[*undo.ConflictError](err):
		e = exit.Error{
			Code: exit.Precondition, Name: "conflict", Err: err,
			Hint: "that change was kept, but a repeated undo would revert it; see what still differs with --dry-run " + sameMoment,
		}
	case x.BaseCtx.Err() != nil:
		// err only reflects the signal. The last transaction may have been applied.
		return exit.New(exit.Interrupted, fmt.Errorf("interrupted after at least %d of %d keys", done.Keys, total), repeat)
	case e.Name == "bad_request":
		e.Hint = fmt.Sprintf("set max-txn-ops and max-request-bytes with 'flotilla keyspace set %s' to what the nodes allow, "+
			"or higher for a large value; then %s", x.name, repeat)
	case e.Code == exit.Unknown || done.Keys > 0:
		e.Hint = repeat
	}

	switch {
	case done.Keys > 0:
		e.Code, e.Err = exit.Unknown, fmt.Errorf("the undo has stopped after %d of %d keys: %w", done.Keys, total, e.Err)
	case e.Code != exit.Unknown:
		e.Err = fmt.Errorf("%w; nothing was changed", e.Err)
	}
	return &e
}

// changes lists the writes, with the given verbs, as in "recreate 2 keys and revert 1 key".
func (r undoResult) changes(recreate, revert, remove string) string {
	var parts []string
	for i, n := range []int{r.Recreate, r.Revert, r.Delete} {
		if n > 0 {
			parts = append(parts, []string{recreate, revert, remove}[i]+" "+phrase.Plural(n, "key"))
		}
	}
	return strings.Join(parts, " and ")
}

// leftAlone says which keys differ, and are not written.
func (r undoResult) leftAlone() (notes []string) {
	if r.Keep > 0 {
		notes = append(notes, "keeping "+phrase.Plural(r.Keep, "newer key")+"; --delete-newer deletes such keys")
	}
	if r.Skip > 0 {
		notes = append(notes, "skipping "+phrase.Plural(r.Skip, "key")+" with a lease, which only the client that holds it can renew")
	}
	return notes
}
