package server

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/epoch"
	"flotilla/raft/wire"
)

// Administer implements Administration.
func (n node) Administer(ctx context.Context, a protocol.Admin) (g wire.GroupID, text string, err error) {
	admin := n.host.Admin()
	switch a.Op {
	case protocol.OpAddNode:
		err = admin.AddNode(ctx, a.Node, a.Text)
	case protocol.OpRemoveNode:
		err = admin.RemoveNode(ctx, a.Node, flotilla.Gently)
	case protocol.OpForceRemoveNode:
		err = admin.RemoveNode(ctx, a.Node, flotilla.Force)
	case protocol.OpDrainNode:
		err = admin.DrainNode(ctx, a.Node)
	case protocol.OpUndrainNode:
		err = admin.UndrainNode(ctx, a.Node)
	case protocol.OpMoveNode:
		err = admin.MoveNode(ctx, a.Node, a.Text)
	case protocol.OpJoinToken:
		text, err = admin.JoinToken(ctx)
	case protocol.OpCreateGroup:
		g, err = admin.CreateGroup(ctx, a.Text, a.Voters)
	case protocol.OpDeleteGroup:
		g, err = a.Group, n.deleteGroup(ctx, a.Group, admin.DeleteGroup)
	case protocol.OpForceDeleteGroup:
		g, err = a.Group, n.deleteGroup(ctx, a.Group, admin.ForceDeleteGroup)
	case protocol.OpTransfer:
		g, err = a.Group, admin.TransferLeader(ctx, a.Group, a.Node)
	case protocol.OpSettings:
		text, err = settingsText(admin.Settings(ctx))
	case protocol.OpSet:
		name, value, _ := strings.Cut(a.Text, "=")
		err = admin.Set(ctx, name, value)
	case protocol.OpRevoke, protocol.OpUnrevoke:
		err = changeRevocation(ctx, admin, a)
	case protocol.OpSnapshot:
		if a.Node != n.host.NodeID() {
			return 0, "", &wire.Error{Code: wire.CodeConflict, Detail: "its address now belongs to node " + n.host.NodeID().String()}
		}
		index, err := n.host.Group(a.Group).Snapshot(ctx)
		return a.Group, strconv.FormatUint(uint64(index), 10), err
	default:
		err = &wire.Error{Code: wire.CodeBadRequest, Detail: "unknown operation"}
	}
	return g, text, err
}

// settingsText turns the result of reading settings into the text of a reply.
func settingsText(settings map[string]string, err error) (string, error) {
	var text strings.Builder
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		text.WriteString(name + "=" + settings[name] + "\n")
	}
	return text.String(), err
}

// deleteGroup refuses a keyspace, so that a mistyped number destroys no data.
func (n node) deleteGroup(ctx context.Context, id wire.GroupID, remove func(context.Context, wire.GroupID) error) error {
	if _, known := n.host.View().FindGroup(id); !known {
		if _, err := n.host.Group(wire.MetadataGroup).Query(ctx, nil); err != nil { // catches up
			return queryError(id, err)
		}
	}
	if g, _ := n.host.View().FindGroup(id); g.Name != "" && !g.Deleted {
		return &wire.Error{Code: wire.CodeUnsafe, Group: id, Detail: "it is a keyspace: use flotilla keyspace delete " + g.Name}
	}
	return remove(ctx, id)
}

// administer passes an administrative operation to the host, and waits out elections.
func (t *task) administer(ctx context.Context) (protocol.Reply, *wire.Error) {
	s := t.conn.server
	if n, ok := s.host.(node); ok && t.admin.Op == protocol.OpRevocations {
		return listRevocations(ctx, n.host.Admin())
	}
	if t.revokesItself() {
		return protocol.Reply{}, &wire.Error{Code: wire.CodeUnsafe, Detail: "this is the certificate that you are using: issue another, and revoke this one with it"}
	}
	reply := protocol.Reply{Kind: protocol.ReplyAdmin}
	_, err := s.led(ctx, redirectsWaited, func() (_ []byte, err error) {
		reply.Group, reply.Text, err = s.host.Administer(ctx, t.admin)
		return nil, err
	})
	if behind, ok := errors.AsType[*epoch.BehindError](err); ok {
		return protocol.Reply{}, &wire.Error{Code: wire.CodeStaleEpoch, Detail: behind.Error()}
	}
	if err != nil {
		return protocol.Reply{}, explained(commandError(t.group, err))
	}
	return reply, nil
}
