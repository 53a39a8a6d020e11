package steward

import (
	"context"
	"errors"
	"fmt"
	"time"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/internal/format/stage"
	"flotilla/raft/wire"
)

// This file has the commands that take a name from a keyspace. Each is one step of a longer
// operation, which keyspaces.Lifecycle directs.

// ErrNameMoved is the cause of a CodeConflict if a keyspace has lost its name while a command was
// at work on it.
var ErrNameMoved = errors.New("the keyspace was deleted, set aside or replaced meanwhile")

// AnyName stands for the name of a group that the caller has chosen by its id.
const AnyName = ""

// CheckStillNamed fails if the keyspace id has got another name, or another keyspace has got its
// name. Otherwise one that is deleted, or still being imported, passes.
func CheckStillNamed(v *catalog.View, id wire.GroupID, name string) error {
	_, isTaken := v.Keyspace(name)
	if now := v.NameOf(id); name == AnyName || now == name || (now == "" && !isTaken) {
		return nil
	}
	return NameMoved(id)
}

// NameMoved returns the error of a command whose keyspace id has lost its name meanwhile.
func NameMoved(id wire.GroupID) error {
	return &wire.Error{Code: wire.CodeConflict, Group: id, Cause: fmt.Errorf("nothing was changed: %w", ErrNameMoved)}
}

// FreeNameFor returns the name that the keyspace id gets when it is set aside, which is name with a
// suffix. A tenant may have or have had just that name, and must not keep id from leaving.
func FreeNameFor(v *catalog.View, id wire.GroupID, name, suffix string) string {
	candidate := stage.WithSuffix(name, suffix)
	for n := 2; ; n++ {
		owner, isTaken := v.NameOwner(candidate)
		if owner == id || (!isTaken && v.Reservation(candidate).State != catalog.NameReserved) {
			return candidate
		}
		candidate = stage.WithSuffix(name, fmt.Sprint("-", n, suffix))
	}
}

// SetAside proposes c, which renames a keyspace and suspends it.
func (a *Admin) SetAside(ctx context.Context, c catalog.SetAside) error {
	r, err := a.s.propose(ctx, c)
	switch {
	case err != nil || !r.Outcome.Refused():
		return err
	case r.Outcome == catalog.RefusedName:
		return &wire.Error{Code: wire.CodeConflict, Group: c.ID, Detail: "another keyspace has the name " + c.NewName}
	}
	return NameMoved(c.ID)
}

// KeepKeyspace ends the expiry of a keyspace that is set aside, so that only an operator deletes
// it.
func (a *Admin) KeepKeyspace(ctx context.Context, id wire.GroupID) error {
	return a.decideAndPropose(ctx, func(*catalog.View) (catalog.Change, error) {
		return catalog.Keep{ID: id}, nil
	})
}

// Discard proposes c. It succeeds if the keyspace is deleted afterwards, also by another command.
func (a *Admin) Discard(ctx context.Context, c catalog.Discard) error {
	if c.Force && a.s.cfg.Meta.View().Level() >= level.Version11 {
		c.At = time.Now().UnixMilli()
	}
	r, err := a.s.propose(ctx, c)
	if err == nil && r.Outcome.Refused() && a.s.cfg.Meta.View().StageOf(c.ID) != stage.Deleted {
		return NameMoved(c.ID)
	}
	a.s.Wake()
	return err
}
