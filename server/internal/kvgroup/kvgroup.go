// Package kvgroup recognizes the groups whose state machine is that of package kv, and raises their
// revisions after a loss. A client may have seen the revision of a lost write, and its condition on
// that revision must not hold for another write.
package kvgroup

import (
	"context"
	"time"

	"flotilla"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/format/level"
	"flotilla/internal/host/recovery"
	"flotilla/internal/util/syncutil"
	"flotilla/kv"
	"flotilla/raft/wire"
)

// retryInterval is the pause before a new group is asked again.
const retryInterval = 50 * time.Millisecond

// Check returns nil if query, which reaches a machine of the group id, gets an answer in the
// format of package kv.
func Check(ctx context.Context, id wire.GroupID, query recovery.Query) error {
	answer, err := query(ctx, kv.AppendGet(nil, []byte{0}))
	// These errors say nothing about the machine, so pass them on. Any other failure means that the
	// machine did not understand the query.
	if wire.IsTransient(err) {
		return err
	}
	if err == nil {
		_, _, err = kv.DecodeValue(answer)
	}
	if err != nil {
		return &wire.Error{
			Code:   wire.CodeBadRequest,
			Group:  id,
			Detail: "this program's state machine is not the one from package kv, so it stores no keys",
		}
	}
	return nil
}

// FirstCommand returns the command with which a recovered group begins. It changes no key, and
// raises the revision to that of the clock. Below level 10 a replica may not know that command, so
// it only opens a session.
func FirstCommand(at level.Level) []byte {
	if at.Format("kv raise") == 0 {
		return kv.AppendCommand(nil, &kv.Command{Op: kv.OpOpen})
	}
	floor := kv.Revision(revisions.Fresh(0, time.Now()))
	return kv.AppendCommand(nil, &kv.Command{Op: kv.OpRaise, Floor: floor})
}

// Begin gives FirstCommand to a new group that is about to take the keys of a lost one. It leaves a
// group with another state machine alone.
func Begin(ctx context.Context, g *flotilla.Group, at level.Level) error {
	for {
		err := Check(ctx, g.ID(), g.Query)
		if wire.CodeOf(err) == wire.CodeBadRequest {
			return context.Cause(ctx) // The query may have failed only because ctx has ended.
		}
		if err == nil {
			_, err = g.Propose(ctx, FirstCommand(at))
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
