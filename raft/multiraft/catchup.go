package multiraft

import (
	"context"

	"flotilla/raft/wire"
)

// CatchUp returns once the replica of group id has applied all that was committed before the call.
// It is a linearizable read that does not query the machine, and fails as Query does. So it never
// succeeds after the group was closed. It is exported for flotilla's own packages.
func (e *Engine) CatchUp(ctx context.Context, id wire.GroupID) error {
	g, err := e.group(id)
	if err != nil {
		return err
	}
	if fault := g.fault.Load(); fault != nil {
		return fault
	}

	rd := g.newRead(opCatchUp, nil)
	if !g.w.inbox.read(rd) {
		return g.stoppedError()
	}
	out, cancelErr := rd.wait(ctx, id)
	if cancelErr != nil {
		return cancelErr
	}
	rd.recycle()
	return out.err
}
