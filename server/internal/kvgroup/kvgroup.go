// Package kvgroup raises the revision of a group of package kv that succeeds a lost one. A client
// may have seen the revision of a lost write, and its condition on that revision must not hold for
// another write.
package kvgroup

import (
	"context"
	"time"

	"flotilla"
	"flotilla/internal/host/recovery"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// retryInterval is the pause before a new group is asked again.
const retryInterval = 50 * time.Millisecond

// Begin gives recovery.FirstOfKV to a new group that is about to take the keys of a lost one. It
// leaves a group with another state machine alone.
func Begin(ctx context.Context, h *flotilla.Host, id wire.GroupID) error {
	if recovery.HasOwnMachine(ctx, h, id) {
		return nil
	}
	g := h.Group(id)
	for {
		err := recovery.CheckKV(ctx, id, g.Query)
		if wire.CodeOf(err) == wire.CodeBadRequest {
			return context.Cause(ctx) // The query may have failed only because ctx has ended.
		}
		if err == nil {
			_, err = g.Propose(ctx, recovery.FirstOfKV(time.Now()))
		}
		// A command that is applied twice does no harm.
		if !wire.IsTransient(err) && wire.CodeOf(err) != wire.CodeUnknownOutcome {
			return err
		}
		if syncutil.Sleep(ctx, retryInterval) != nil {
			return err
		}
	}
}
