package local

import (
	"errors"
	"fmt"
	"log/slog"
	"sync"

	"flotilla/server/backup/internal/storage"
)

// workErrors holds the last error of each kind of work, and logs when a failure begins or ends.
type workErrors struct {
	log *slog.Logger
	mu  sync.Mutex
	of  map[string]error
}

// The kinds of work that can fail, as messages name them.
const (
	WorkShipping      = "uploading changes"
	WorkKeyspace      = "uploading a keyspace"
	WorkBases         = "uploading a full copy"
	WorkCatalog       = "saving the catalog"
	WorkSnapshots     = "saving a group"
	WorkMaintenance   = "cleaning up the bucket"
	WorkAuditing      = "checking the bucket"
	WorkLeftBehind    = "reading an earlier timeline"
	WorkMissingWrites = "comparing an earlier timeline"
	WorkGoneNodes     = "looking for uploads of lost nodes"
	WorkSortedUpTo    = "recording which packs are sorted"
	WorkDigest        = "recording which catalog is saved"
)

// AllWork lists the kinds of work. If several fail, status reports the first in this order.
var AllWork = []string{
	WorkShipping,
	WorkKeyspace,
	WorkBases,
	WorkCatalog,
	WorkSnapshots,
	WorkMaintenance,
	WorkAuditing,
	WorkLeftBehind,
	WorkMissingWrites,
	WorkGoneNodes,
	WorkSortedUpTo,
	WorkDigest,
}

// MaxCauseLength is how much of an error a status shows. It leaves room for a key and some advice.
const MaxCauseLength = 450

// ErrHeartbeatPending refuses a change of the folder for a short while. It ends without any action,
// and so does not count as a failure.
var ErrHeartbeatPending = errors.New("the backup shows a heartbeat from before this node's start, " +
	"or from another cluster, and the node waits to see whether the heartbeat continues")

// Record stores the result of the latest attempt at a kind of work. A nil err ends its failure.
func (w *workErrors) Record(work string, err error) {
	if errors.Is(err, ErrHeartbeatPending) {
		return // The work was not attempted.
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	switch was := w.of[work]; {
	case err == nil && was != nil:
		w.log.Info("the backup no longer fails", "at", work)
		delete(w.of, work)
	case err != nil:
		if w.of == nil {
			w.of = map[string]error{}
		}
		w.of[work] = err
		if was == nil {
			w.log.Warn("the backup fails", "at", work, "error", err)
		}
	}
}

// EndThrottling clears the error of a kind of work, if that error is only the bucket's refusal of
// too many requests.
func (w *workErrors) EndThrottling(work string) {
	w.mu.Lock()
	throttled := errors.Is(w.of[work], storage.ErrThrottled)
	w.mu.Unlock()
	if throttled {
		w.Record(work, nil)
	}
}

// Clear forgets all errors.
func (w *workErrors) Clear() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.of = nil
}

// Any reports whether some kind of work is failing.
func (w *workErrors) Any() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.of) > 0
}

// First describes the first of the given kinds of work that fails, or returns "".
func (w *workErrors) First(kinds ...string) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, work := range kinds {
		if err := w.of[work]; err != nil {
			return fmt.Sprintf("%s fails: %.*s", work, MaxCauseLength, err)
		}
	}
	return ""
}
