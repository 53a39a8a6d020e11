package backup

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/internal/operator/undo"
	"flotilla/internal/util/phrase"
)

// This file words what an undo will do, has done and has left, and chooses its exit code.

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
	Conflict int   `json:"conflict"`
}

func (x *undoer) result(plan *undo.Plan, transactions int) undoResult {
	n := plan.Counts
	return undoResult{
		Type: "plan", Keyspace: x.name, SavedRevision: x.savedRevision, Transactions: transactions,
		Recreate: n[undo.Recreate], Revert: n[undo.Revert], Delete: n[undo.Delete],
		Keep: n[undo.Keep], Skip: n[undo.Skip], Conflict: n[undo.Conflict],
	}
}

// showPlan ends an undo that writes nothing.
func (x *undoer) showPlan(plan *undo.Plan, transactions int, message string) error {
	if err := x.sh.Show(x.Mode, message, x.result(plan, transactions)); err != nil {
		return err
	}
	return x.checkComplete(plan)
}

// showDone ends an undo whose plan was applied.
func (x *undoer) showDone(plan *undo.Plan, done undo.Progress) error {
	result := x.result(plan, done.Transactions)
	message := "nothing was changed: others have written the keys meanwhile"
	if done.Keys > 0 {
		result.Type, result.Revision = "undone", done.Revision
		message = fmt.Sprintf("keyspace %s: %s at revision %d",
			x.name, listWrites(plan, "recreated", "reverted", "deleted"), done.Revision)
	}
	err := x.sh.Done(message, func() error {
		if err := x.stream(func(out io.Writer) error { return x.printDifferences(out, plan.Late()) }); err != nil {
			return err
		}
		return x.sh.Show(x.Mode, message, result)
	})
	return errors.Join(err, x.checkComplete(plan))
}

// checkComplete fails if plan leaves keys alone that the request covers.
func (x *undoer) checkComplete(plan *undo.Plan) error {
	var name string
	var reasons, hints []string
	if n := plan.HeldByLeases; n > 0 && !x.skipLeased {
		name = "leased"
		reasons = append(reasons, phrase.Plural(n, "key")+" with a lease, then or now")
		hints = append(hints, "only its client can put back a key that is listed as skip, and --skip-leased accepts that")
	}
	if n := plan.Counts[undo.Conflict]; n > 0 {
		name = "conflict"
		reasons = append(reasons, phrase.Plural(n, "key")+" with a later write")
		hints = append(hints, fmt.Sprintf(
			"'flotilla backup history' shows the later writes to a key that is listed as conflict, and "+
				"'flotilla keyspace undo %s KEY --to-revision %d --delete-newer' takes them back too", x.name, x.savedRevision))
	}
	if name == "" {
		return nil
	}
	leaves := "the undo is incomplete: it has left alone "
	if x.dryRun {
		leaves = "the undo would be incomplete: it would leave alone "
	}
	return exit.Named(exit.Unknown, name, errors.New(leaves+strings.Join(reasons, ", and ")), strings.Join(hints, "; "))
}

// selectsNothing returns the error for keys or prefixes that select no key. It refuses the whole
// undo, because such an argument is probably mistyped.
func (x *undoer) selectsNothing(names []string) error {
	what, hint := "no key", "check the moment or the revision"
	if names[0] != "" {
		what = fmt.Sprintf("no key that %.200q selects", names[0])
		hint += ", and correct that argument or leave it out; without --prefix, it selects only that exact key"
	}
	problem := fmt.Sprintf("keyspace %s had %s at revision %d, and has none now", x.name, what, x.savedRevision)
	if x.isChange() {
		problem = fmt.Sprintf("in keyspace %s, %s changed %s", x.name, x.change, what)
	}
	if len(names) > 1 {
		problem += ", and the same holds for " + phrase.Plural(len(names)-1, "other argument")
	}
	return exit.Named(exit.Precondition, "not_found", errors.New(problem+": nothing was changed"), hint)
}

// nothingToWrite returns the last line for a plan without writes.
func (x *undoer) nothingToWrite(plan *undo.Plan) string {
	switch {
	case plan.Counts[undo.Skip]+plan.Counts[undo.Conflict] > 0:
		return "nothing was changed: the keys that differ are left alone"
	case x.missingOnly:
		return "nothing to undo: no selected key is missing"
	case x.isChange():
		return fmt.Sprintf("nothing to undo: the keys are already as they were before %s", x.change)
	}
	which := "no selected key"
	if plan.Counts[undo.Keep] > 0 {
		which = "no other selected key"
	}
	message := fmt.Sprintf("nothing to undo: %s differs from revision %d", which, x.savedRevision)
	if x.keys.IsExact() {
		message += "; keys that only begin with KEY need --prefix"
	}
	if x.moment.Time.IsZero() {
		message += "; to take back that revision itself, give --change in place of --to-revision"
	}
	return message
}

// describeWrites says what plan writes, and which state results.
func (x *undoer) describeWrites(plan *undo.Plan) string {
	subject, moment := "they are as they were", fmt.Sprint("after revision ", x.savedRevision)
	if plan.Writes() == 1 {
		subject = "it is as it was"
	}
	if x.isChange() {
		moment = fmt.Sprint("before revision ", x.change.first)
	}
	return fmt.Sprintf("%s, so that %s just %s", listWrites(plan, "recreate", "revert", "delete"), subject, moment)
}

// listWrites lists the writes, with the given verbs, as in "recreate 2 keys and revert 1 key".
func listWrites(plan *undo.Plan, recreate, revert, remove string) string {
	var parts []string
	for i, action := range []undo.Action{undo.Recreate, undo.Revert, undo.Delete} {
		if n := plan.Counts[action]; n > 0 {
			parts = append(parts, []string{recreate, revert, remove}[i]+" "+phrase.Plural(n, "key"))
		}
	}
	return strings.Join(parts, " and ")
}

// leftAlone says which keys differ, and are not written.
func (x *undoer) leftAlone(plan *undo.Plan) (notes []string) {
	if n := plan.Counts[undo.Keep]; n > 0 && x.missingOnly {
		notes = append(notes, "keeping "+phrase.Plural(n, "changed key")+", because of --missing-only")
	} else if n > 0 {
		notes = append(notes, "keeping "+phrase.Plural(n, "newer key")+"; --delete-newer deletes such keys")
	}
	if n := plan.Counts[undo.Skip]; n > 0 {
		notes = append(notes, "skipping "+phrase.Plural(n, "key")+" with a lease, which only the client that holds it can renew")
	}
	if n := plan.Counts[undo.Conflict]; n > 0 {
		notes = append(notes, fmt.Sprintf("leaving alone %s written after %s", phrase.Plural(n, "key"), x.change))
	}
	return notes
}

// howToRepeat says how to go on with an undo that has stopped.
func (x *undoer) howToRepeat() string {
	if x.moment.Time.IsZero() {
		return "repeat the command"
	}
	// A relative time would select another state at the next try.
	return fmt.Sprintf("repeat the command with --to-revision %d in place of --at", x.savedRevision)
}

// explainFailure says how much of the undo is done, and how to go on. The exit code is exit.Unknown
// unless nothing was written, or a signal has ended the command.
func (x *undoer) explainFailure(err error, plan *undo.Plan, done undo.Progress, total int) error {
	e := *exit.Classify(err)
	repeat := x.howToRepeat() + ", which compares the keys again"
	switch {
	case exit.HasCause[*undo.ConflictError](err):
		e = exit.Error{
			Code: exit.Precondition, Name: "conflict", Err: err,
			Hint: fmt.Sprintf("that change was kept, but a repeated undo would revert it; "+
				"see what still differs with --dry-run --to-revision %d and without --at", x.savedRevision),
		}
	case x.BaseCtx.Err() != nil:
		// err only reflects the signal. The last transaction may have been applied.
		return exit.New(exit.Interrupted, fmt.Errorf("interrupted after at least %d of %d keys", done.Keys, total), repeat)
	case e.Name == "bad_request", e.Name == "overloaded" && plan.Largest > x.limits().Bytes:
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
