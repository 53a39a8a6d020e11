package backup

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/internal/operator/undo"
	"flotilla/server/backup"
)

// failedUndo returns what an undo of 120 keys reports if err stops it after 100.
func failedUndo(ctx context.Context, err error) *exit.Error {
	x := undoer{past: &past{BaseCtx: ctx}, moment: backup.Moment{Time: time.Now()}, savedRevision: 7}
	return exit.Classify(exit.OrInterrupted(ctx, x.explainFailure(err, &undo.Plan{}, undo.Progress{Keys: 100}, 120)))
}

// A script's command has --yes, so repeating it would overwrite the tenant's write unseen.
func TestConflictAdvisesADryRun(t *testing.T) {
	e := failedUndo(t.Context(), &undo.ConflictError{Key: []byte("k")})
	if !strings.Contains(e.Hint, "would revert it") || !strings.Contains(e.Hint, "--dry-run") {
		t.Errorf("the hint is %q", e.Hint)
	}
}

func TestInterruptedUndoBlamesNoNode(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	e := failedUndo(ctx, errors.New("no node could serve the keyspace"))
	if e.Code != exit.Interrupted || e.Err.Error() != "interrupted after at least 100 of 120 keys" ||
		!strings.Contains(e.Hint, "--to-revision 7") {
		t.Errorf("the undo exits with %d: %v; %s", e.Code, e.Err, e.Hint)
	}
}
