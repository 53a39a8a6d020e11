package server

import (
	"context"
	"errors"
	"strconv"
	"strings"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/epoch"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/settings"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/host/steward"
	"flotilla/internal/inside"
	"flotilla/raft/wire"
)

// adminFunc carries out one administrative operation, and returns the fields Group and Text of the
// reply. All operations share the request type protocol.Admin, so the meaning of its field Text
// depends on the operation. For example, it is an address for addNode and moveNode, and NAME=VALUE
// for changeSetting.
type adminFunc func(context.Context, *flotilla.Host, protocol.Admin) (wire.GroupID, string, error)

// onNode returns the entry in the table handlers for an operation on nodes, groups or settings,
// which do carries out. A request for it takes these steps:
//
//  1. The server calls the entry's serve, which is the function administer.
//  2. administer calls Host.Administer. Tests inject refusals there.
//  3. node.Administer looks the entry up again, by the operation's number, and calls do.
func onNode(op *ops.Op, do adminFunc) handler {
	return handler{op: op, serve: administer, administer: do}
}

// administer passes the administrative operation of the task t to the host. While there is no
// leader, as during an election, it waits and retries at this node, instead of redirecting the
// client.
func administer(ctx context.Context, t *task) (protocol.Reply, *wire.Error) {
	s := t.conn.server
	if t.revokesItself() {
		return protocol.Reply{}, &wire.Error{
			Code:   wire.CodeUnsafe,
			Detail: "this is the certificate that you are using: issue another, and revoke this one with it",
		}
	}

	if ops.Admin(uint8(t.admin.Op)) == ops.RemoveNode {
		if refusal := s.checkCarriesNoDetour(t.admin.Node); refusal != nil {
			return protocol.Reply{}, refusal
		}
	}

	reply := protocol.Reply{Kind: protocol.ReplyAdmin}
	_, err := s.withLeader(ctx, retryHere, func() (_ []byte, err error) {
		reply.Group, reply.Text, err = s.host.Administer(ctx, t.admin)
		return nil, err
	})
	// A node refuses administration while it knows that its catalog is out of date.
	if behind, ok := errors.AsType[*epoch.BehindError](err); ok {
		return protocol.Reply{}, &wire.Error{Code: wire.CodeStaleEpoch, Detail: behind.Error()}
	}
	if err != nil {
		return protocol.Reply{}, withCauseAsDetail(commandError(t.group, err))
	}
	return reply, nil
}

// Administer implements Administration.
func (n node) Administer(ctx context.Context, a protocol.Admin) (g wire.GroupID, text string, err error) {
	if do := handlers[ops.Admin(uint8(a.Op))].administer; do != nil {
		return do(ctx, n.host, a)
	}
	return 0, "", badRequest("unknown operation")
}

func addNode(ctx context.Context, host *flotilla.Host, a protocol.Admin) (wire.GroupID, string, error) {
	return 0, "", host.Admin().AddNode(ctx, a.Node, a.Text)
}

func removeNode(how steward.Removal) adminFunc {
	return func(ctx context.Context, host *flotilla.Host, a protocol.Admin) (wire.GroupID, string, error) {
		return 0, "", inside.Admin(host).RemoveNode(ctx, a.Node, how)
	}
}

func drainNode(ctx context.Context, host *flotilla.Host, a protocol.Admin) (wire.GroupID, string, error) {
	if isForced := a.Text == ""; isForced {
		return 0, "", host.Admin().DrainNode(ctx, a.Node)
	}
	return 0, "", host.Admin().DrainNodeIfSafe(ctx, a.Node)
}

func undrainNode(ctx context.Context, host *flotilla.Host, a protocol.Admin) (wire.GroupID, string, error) {
	return 0, "", host.Admin().UndrainNode(ctx, a.Node)
}

func moveNode(ctx context.Context, host *flotilla.Host, a protocol.Admin) (wire.GroupID, string, error) {
	return 0, "", host.Admin().MoveNode(ctx, a.Node, a.Text)
}

func joinToken(ctx context.Context, host *flotilla.Host, _ protocol.Admin) (wire.GroupID, string, error) {
	token, err := host.Admin().JoinToken(ctx)
	return 0, token, err
}

func createGroup(ctx context.Context, host *flotilla.Host, a protocol.Admin) (wire.GroupID, string, error) {
	g, err := host.Admin().CreateGroup(ctx, a.Text, a.Voters)
	return g, "", err
}

// deleteGroup returns the operation that deletes a group by calling remove. It refuses a group that
// is a keyspace, which must be deleted by its name, so that a mistyped group id destroys no data.
func deleteGroup(remove func(*steward.Admin, context.Context, wire.GroupID) error) adminFunc {
	return func(ctx context.Context, host *flotilla.Host, a protocol.Admin) (wire.GroupID, string, error) {
		id := a.Group
		if _, known := host.View().FindGroup(id); !known {
			// This node's catalog may be behind.
			if err := inside.CatchUp(ctx, host, catalogsync.AnyReplica); err != nil {
				return id, "", queryError(id, err)
			}
		}
		// Only keyspaces have names.
		if g, _ := host.View().FindGroup(id); g.Name != "" && !g.Deleted {
			return id, "", &wire.Error{
				Code:   wire.CodeUnsafe,
				Group:  id,
				Detail: "it is a keyspace: use flotilla keyspace delete " + g.Name,
			}
		}
		return id, "", remove(inside.Admin(host), ctx, id)
	}
}

func transferLeader(ctx context.Context, host *flotilla.Host, a protocol.Admin) (wire.GroupID, string, error) {
	return a.Group, "", host.Admin().TransferLeader(ctx, a.Group, a.Node)
}

// writeSnapshot makes this node's replica of a.Group write a snapshot, and returns the snapshot's
// index as the text. The client means node a.Node, and has connected to the address that it knows
// for it. If that address has led to another node, the request is refused.
func writeSnapshot(ctx context.Context, host *flotilla.Host, a protocol.Admin) (wire.GroupID, string, error) {
	if a.Node != host.NodeID() {
		return 0, "", &wire.Error{
			Code:   wire.CodeConflict,
			Detail: "its address now belongs to node " + host.NodeID().String(),
		}
	}
	index, err := host.Group(a.Group).Snapshot(ctx)
	return a.Group, strconv.FormatUint(uint64(index), 10), err
}

func readSettings(ctx context.Context, host *flotilla.Host, _ protocol.Admin) (wire.GroupID, string, error) {
	values, err := host.Admin().Settings(ctx)
	return 0, settings.Text(settings.Cluster, values), err
}

func changeSetting(ctx context.Context, host *flotilla.Host, a protocol.Admin) (wire.GroupID, string, error) {
	name, value, _ := strings.Cut(a.Text, "=")
	return 0, "", host.Admin().Set(ctx, name, value)
}
