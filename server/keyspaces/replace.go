package keyspaces

import (
	"context"
	"errors"
	"io"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/stage"
	"flotilla/internal/host/steward"
	"flotilla/raft/wire"
)

// commitTimeout bounds each of the last two steps of a replacement, which continue even if the
// caller has left.
const commitTimeout = 30 * time.Second

// Replacement describes how a name passes to a new group, the successor.
type Replacement struct {
	Name string
	// State is the successor's first state.
	State io.Reader
	// Old, unless it is nil, is the group that must still have the name, or 0 if that must be free.
	Old *wire.GroupID
	// Policy comes to the successor with the name.
	Policy catalog.Policy
	// Resumes says that Old is set aside, and that State is its own. See catalog.Swap.Resumes.
	Resumes bool
	// Provenance says whose data State is.
	Provenance catalog.Provenance
	// Confirm is called once the successor is ready, with the group that is about to lose the name,
	// or 0. Nothing is replaced unless it returns nil.
	Confirm func(ctx context.Context, old, successor wire.GroupID) error
}

// replaceOrUnseal is Replace for a Confirm that may seal the old keyspace. If the name certainly
// stays, it lifts the seal at once.
func (lc *Lifecycle) replaceOrUnseal(ctx context.Context, r Replacement) (_ flotilla.Imported, oldName string, _ error) {
	var confirmed sealRequest
	confirm := r.Confirm
	r.Confirm = func(ctx context.Context, old, successor flotilla.GroupID) error {
		confirmed = sealRequest{old, successor}
		return confirm(ctx, old, successor)
	}
	imported, oldName, err := lc.Replace(ctx, r)
	isRefused := err != nil && flotilla.CodeOf(err) != flotilla.CodeUnknownOutcome
	mayHaveSealed := confirmed.Old != 0 && !errors.Is(err, errRival)
	if isRefused && mayHaveSealed && lc.node.reachesMajority(confirmed.Old) {
		_ = lc.liftSeal(confirmed.Old, confirmed.Successor) // Otherwise its leader does it.
	}
	return imported, oldName, err
}

// Replace replaces a keyspace by a new group, the successor. It returns the successor, and the new
// name of the old keyspace. A failure before the last step leaves the old keyspace its name.
//
//  1. It imports r.State as the successor, under a temporary name, and waits for its voters.
//  2. It calls r.Confirm, which seals the old keyspace if that is possible.
//  3. One command of the catalog, the swap, gives the name and the policy to the successor, and
//     renames the old keyspace.
//
// Both a successor without its final name and a replaced keyspace expire (expiry.go).
func (lc *Lifecycle) Replace(ctx context.Context, r Replacement) (none flotilla.Imported, oldName string, _ error) {
	temporaryName := stage.NewSuccessorName(r.Name)
	id, err := lc.admin.ImportSuccessor(ctx, r.Name, temporaryName, r.State)
	if id == 0 {
		return none, "", err
	}

	// The successor exists. From here on the work continues even if the caller has left, so that
	// the successor is either swapped in or discarded.
	ctx = context.WithoutCancel(ctx)
	old, _ := lc.admin.View().Keyspace(r.Name)
	if r.Old != nil {
		old = *r.Old
	}
	if err == nil {
		asking, cancel := context.WithTimeout(ctx, commitTimeout)
		defer cancel()
		err = steward.NothingReplaced(r.Confirm(asking, old, id))
	}

	// The swap gets a timeout of its own, because Confirm may have taken long to read the whole
	// successor.
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	var notes []string
	if err == nil {
		oldName, notes, err = lc.admin.Swap(ctx, steward.Swap{
			Name:       r.Name,
			Old:        old,
			Successor:  id,
			Policy:     r.Policy,
			Resumes:    r.Resumes,
			Provenance: r.Provenance,
		})
	}
	if err == nil {
		return flotilla.Imported{Group: id, Notes: notes}, oldName, nil
	}

	if wire.CodeOf(err) != wire.CodeUnknownOutcome {
		// If this fails too, the successor expires after a day.
		_ = lc.admin.Discard(ctx, catalog.Discard{ID: id, Name: temporaryName})
	}
	return none, "", err
}
