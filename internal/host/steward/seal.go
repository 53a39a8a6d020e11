package steward

import (
	"context"
	"errors"
	"fmt"

	"flotilla/catalog"
	"flotilla/internal/format/stage"
	"flotilla/raft/wire"
)

// ErrNameMoved is the cause of a CodeConflict if a keyspace has lost its name while a command was
// at work on it. It is exported for flotilla's own packages.
var ErrNameMoved = errors.New("the keyspace was deleted, set aside or replaced meanwhile")

// anyName stands for the name of a group that the caller has chosen by its id.
const anyName = ""

// whileSealed calls remove, which takes the name from g for good. The seal decides between that and
// a successor (ADR 0071). If the successor wins, the error is ErrNameMoved.
func (a *Admin) whileSealed(ctx context.Context, g *catalog.Group, remove func() error) error {
	if a.s.restorer == nil || g.Stage() != stage.Live {
		return remove()
	}
	lift, rival := a.s.restorer.SealForRemoval(g.ID)
	if rival != nil {
		// The rival's swap may be committed already, at other nodes.
		if err := a.s.cfg.Meta.CatchUp(ctx); err != nil {
			return err
		}
	}
	if err := checkStillNamed(a.s.cfg.Meta.View(), g.ID, g.Name); err != nil {
		return err
	}
	if rival != nil {
		return &wire.Error{Code: wire.CodeConflict, Group: g.ID, Cause: fmt.Errorf("nothing was changed: %w", rival)}
	}

	err := remove()
	if err != nil && wire.CodeOf(err) != wire.CodeUnknownOutcome {
		lift()
	}
	return err
}

// checkStillNamed fails if the keyspace id has got another name, or another keyspace has got its
// name. Otherwise one that is deleted, or still being imported, passes.
func checkStillNamed(v *catalog.View, id wire.GroupID, name string) error {
	_, isTaken := v.Keyspace(name)
	if now := v.NameOf(id); name == anyName || now == name || (now == "" && !isTaken) {
		return nil
	}
	return nameMoved(id)
}

func nameMoved(id wire.GroupID) error {
	return &wire.Error{Code: wire.CodeConflict, Group: id, Cause: fmt.Errorf("nothing was changed: %w", ErrNameMoved)}
}
