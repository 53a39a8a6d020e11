package server

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/epoch"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/part"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/admin/tenant/settings"
	"flotilla/internal/format/kvwire"
	"flotilla/internal/host/steward"
	"flotilla/raft/wire"
	"flotilla/server/keyspaces"
)

// onKeyspace returns the handler of op, an administrative operation on a keyspace whose reply has
// the kind ReplyKeyspace.
//
// A task is the client's request. t.keyspace holds its arguments, such as the keyspace's name, and
// t.payload any further bytes. do carries the operation out, and returns the reply's Group and
// Text. Most functions in this file are such a do.
//
// While group 0 has no leader or is changing it, the handler calls do again at this node
// (withLeader, retryHere). It cannot send the client to another node, because the client of such an
// operation follows no redirects.
func onKeyspace(op *ops.Op, do func(context.Context, *task) (wire.GroupID, string, error)) handler {
	return direct(op, func(ctx context.Context, t *task) (protocol.Reply, *wire.Error) {
		var reply protocol.Reply
		_, err := t.conn.server.withLeader(ctx, retryHere, func() (_ []byte, err error) {
			reply.Group, reply.Text, err = do(ctx, t)
			return nil, err
		})
		return keyspaceReply(reply, err, commandError)
	})
}

// keyspaceChange is like onKeyspace, for an operation whose reply has no Group or Text.
func keyspaceChange(op *ops.Op, do func(context.Context, *task) error) handler {
	return onKeyspace(op, func(ctx context.Context, t *task) (wire.GroupID, string, error) {
		return 0, "", do(ctx, t)
	})
}

func createKeyspace(ctx context.Context, t *task) (wire.GroupID, string, error) {
	g, err := t.host().Admin().CreateKeyspace(ctx, t.keyspace.Name)
	// Group 0 is never a keyspace, so this means that the keyspace was not created.
	if g == 0 {
		return 0, "", err
	}
	// The keyspace exists. err can only be from the wait for its first leader, so report success.
	return g, "", nil
}

// deleteKeyspace returns the operation that deletes a keyspace with remove. The reply's Text says
// what the backup lacks.
func deleteKeyspace(
	remove func(*keyspaces.Lifecycle, context.Context, string, steward.Removal) (warning string, _ error),
	how steward.Removal,
) func(context.Context, *task) (wire.GroupID, string, error) {
	return func(ctx context.Context, t *task) (wire.GroupID, string, error) {
		lifecycle, err := t.lifecycle()
		if err == nil && how != steward.Force {
			err = t.checkLink(ctx, part.Links.BeforeDelete)
		}
		if err != nil {
			return 0, "", err
		}
		warning, err := remove(lifecycle, ctx, t.keyspace.Name, how)
		return 0, warning, err
	}
}

func setQuota(ctx context.Context, t *task) error {
	return t.host().Admin().SetKeyspaceQuota(ctx, t.keyspace.Name, t.keyspace.Quota)
}

func forceQuota(ctx context.Context, t *task, q ops.QuotaRequest) (ops.None, error) {
	return ops.None{}, t.host().Admin().ForceKeyspaceQuota(ctx, q.Keyspace, q.Quota)
}

// forcedQuotaText describes a request to force a quota for the audit log.
func forcedQuotaText(q ops.QuotaRequest) (keyspace, target string) {
	return q.Keyspace, fmt.Sprint(q.Quota, " bytes")
}

func readKeyspaceSettings(ctx context.Context, t *task) (wire.GroupID, string, error) {
	values, err := t.host().Admin().KeyspaceSettings(ctx, t.keyspace.Name)
	return 0, settings.Text(settings.Keyspace, values), err
}

// changeKeyspaceSetting changes one setting of a keyspace. The payload is NAME=VALUE.
func changeKeyspaceSetting(ctx context.Context, t *task) error {
	name, value, _ := strings.Cut(string(t.payload), "=")
	return t.host().Admin().SetKeyspace(ctx, t.keyspace.Name, name, value)
}

// showKeyspace returns the status of one keyspace.
func showKeyspace(ctx context.Context, t *task) (protocol.Reply, *wire.Error) {
	return t.conn.server.showKeyspace(ctx, t.host().Host, t.keyspace.Name)
}

// listKeyspaces returns a row for each keyspace, or for those that the request selects. The names
// come from the current catalog. The figures, such as sizes, come from a survey of all nodes.
func listKeyspaces(ctx context.Context, t *task) (protocol.Reply, *wire.Error) {
	s, host := t.conn.server, t.host()
	named, err := host.Admin().Keyspaces(ctx)
	if err != nil {
		return protocol.Reply{}, withCauseAsDetail(queryError(wire.MetadataGroup, err))
	}

	count := len(named)
	named, surveyed, refusal := s.surveyListed(named, t.payload)
	if refusal != nil {
		return protocol.Reply{}, refusal
	}
	figures := map[wire.GroupID]protocol.KeyspaceStatus{}
	for _, k := range surveyed.Keyspaces {
		figures[k.Group] = k
	}

	list := &protocol.Status{Node: surveyed.Node, Verdict: surveyed.Verdict}
	for _, k := range named {
		row := figures[k.Group]
		row.Name, row.Group = k.Name, k.Group
		g, _ := host.View().FindGroup(k.Group)
		serving.NoteStage(&row, &g)
		row.Open = g.Access.Open
		row.Authorities = int64(len(g.Access.Authorities))
		list.Keyspaces = append(list.Keyspaces, row)
	}
	list.Keyspaces = s.withSuspensions(list.Keyspaces)
	list.KeyspaceTotals.Count = int64(count)
	return protocol.Reply{Kind: protocol.ReplyStatus, Status: list}, nil
}

// keyspaceReply completes the reply to an operation that ended with err. If the keyspace is missing
// or already exists, that is reported in the reply's Outcome. Other errors are returned, and
// toWireError gives a code to those that have none.
func keyspaceReply(
	reply protocol.Reply,
	err error,
	toWireError func(wire.GroupID, error) *wire.Error,
) (protocol.Reply, *wire.Error) {
	reply.Kind = protocol.ReplyKeyspace
	var behind *epoch.BehindError
	switch {
	case err == nil:
		reply.Outcome = kvwire.OK
	case errors.Is(err, flotilla.ErrNoKeyspace):
		reply.Outcome = kvwire.NotFound
	case errors.Is(err, flotilla.ErrKeyspaceExists):
		reply.Outcome = kvwire.Conflict
	case errors.As(err, &behind):
		// This node's catalog is known to be out of date, so the node refuses administration.
		return reply, &wire.Error{Code: wire.CodeStaleEpoch, Detail: behind.Error()}
	default:
		return reply, withCauseAsDetail(toWireError(reply.Group, err))
	}
	return reply, nil
}
