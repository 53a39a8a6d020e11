package server

import (
	"context"
	"errors"
	"sync"

	"flotilla"
	"flotilla/kv"
	"flotilla/raft/wire"
)

// kvGroups keeps the commands of package kv away from other machines. A program may mount a Server
// for its status alone, and a command that its machine cannot read would take the group out of
// service on every node.
//
// The type of a machine says nothing: it may wrap kv's, or live on other nodes. So each group is
// first asked for a key, which changes nothing. Only an answer in kv's format lets commands
// through.
type kvGroups struct {
	known sync.Map // wire.GroupID -> nil: the groups that have given such an answer
}

// check returns nil if g runs the machine of package kv.
func (k *kvGroups) check(ctx context.Context, g *flotilla.Group) error {
	if _, known := k.known.Load(g.ID()); known {
		return nil
	}
	answer, err := g.QueryStale(ctx, kv.AppendGet(nil, []byte{0}))
	e, typed := errors.AsType[*wire.Error](err)
	// These errors say nothing about the machine, so pass them on. Any other failure means that the
	// machine did not understand the query.
	if typed && (e.Retryable() || e.Code == wire.CodeUnknownGroup) {
		return err
	}
	if err == nil {
		_, _, err = kv.DecodeValue(answer)
	}
	if err != nil {
		return &wire.Error{
			Code:   wire.CodeBadRequest,
			Group:  g.ID(),
			Detail: "this program's state machine is not that of package kv, so it stores no keys",
		}
	}
	k.known.Store(g.ID(), nil)
	return nil
}
