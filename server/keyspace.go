package server

import (
	"context"
	"errors"
	"strings"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/epoch"
	"flotilla/raft/wire"
)

// manageKeyspace carries out an operation on a keyspace, and waits out elections.
func (t *task) manageKeyspace(ctx context.Context) (protocol.Reply, *wire.Error) {
	s, k := t.conn.server, t.keyspace
	n, ok := s.host.(node) // only a Server made by New has keyspaces
	if !ok {
		return protocol.Reply{}, badRequest("this node has no keyspaces")
	}
	admin := n.host.Admin()
	switch k.Op {
	case protocol.KeyspaceList:
		return s.listKeyspaces(ctx, n.host, t.conn.version)
	case protocol.KeyspaceShow:
		return s.showKeyspace(ctx, n.host, k.Name)
	case protocol.KeyspaceAccess:
		return t.readAccess(ctx, admin)
	case protocol.KeyspaceImport, protocol.KeyspaceExport, protocol.KeyspaceRestore, protocol.KeyspaceCopy, protocol.KeyspaceRemains,
		protocol.KeyspaceHash, protocol.KeyspaceBackupSettings, protocol.KeyspaceSetBackup:
		return t.moveFile(n.host)
	}
	var reply protocol.Reply
	_, err := s.led(ctx, redirectsWaited, func() (_ []byte, err error) {
		switch k.Op {
		case protocol.KeyspaceCreate:
			if reply.Group, err = admin.CreateKeyspace(ctx, k.Name); reply.Group != 0 {
				reply.Text, err = admin.NameWarning(k.Name), nil // it exists, even if it has no leader yet
			}
		case protocol.KeyspaceDelete:
			err = admin.DeleteKeyspace(ctx, k.Name)
		case protocol.KeyspaceForceDelete:
			err = admin.ForceDeleteKeyspace(ctx, k.Name)
		case protocol.KeyspaceDeleteRevoke:
			err = admin.DeleteKeyspaceAndRevoke(ctx, k.Name, flotilla.Gently)
		case protocol.KeyspaceForceDeleteRevoke:
			err = admin.DeleteKeyspaceAndRevoke(ctx, k.Name, flotilla.Force)
		case protocol.KeyspaceSuspend, protocol.KeyspaceResume:
			err = admin.SetKeyspaceSuspended(ctx, k.Name, k.Op == protocol.KeyspaceSuspend)
		case protocol.KeyspaceQuota:
			err = admin.SetKeyspaceQuota(ctx, k.Name, k.Quota)
		case protocol.KeyspaceSettings:
			reply.Text, err = settingsText(admin.KeyspaceSettings(ctx, k.Name))
		case protocol.KeyspaceSet:
			name, value, _ := strings.Cut(string(t.payload), "=")
			err = admin.SetKeyspace(ctx, k.Name, name, value)
		case protocol.KeyspaceTrust, protocol.KeyspaceDistrust, protocol.KeyspaceOpen, protocol.KeyspaceClose:
			err = t.changeAccess(ctx, admin)
		default:
			err = &wire.Error{Code: wire.CodeBadRequest, Detail: "unknown operation"}
		}
		return nil, err
	})
	return keyspaceReply(reply, err, commandError)
}

// listKeyspaces takes the names from the current catalog, and their figures from a survey.
func (s *Server) listKeyspaces(ctx context.Context, host *flotilla.Host, v protocol.Version) (protocol.Reply, *wire.Error) {
	named, err := host.Admin().Keyspaces(ctx)
	if err != nil {
		return protocol.Reply{}, explained(queryError(wire.MetadataGroup, err))
	}
	surveyed, figures := s.survey(), map[wire.GroupID]protocol.KeyspaceStatus{}
	for _, k := range surveyed.Keyspaces {
		figures[k.Group] = k
	}
	list := &protocol.Status{Node: surveyed.Node, Verdict: surveyed.Verdict}
	for _, k := range named {
		row := figures[k.Group]
		row.Name, row.Group = k.Name, k.Group
		if g, _ := host.View().FindGroup(k.Group); v >= protocol.VersionAccess {
			row.Open, row.Authorities = g.Access.Open, int64(len(g.Access.Authorities))
		}
		list.Keyspaces = append(list.Keyspaces, row)
	}
	if v >= protocol.VersionAccess {
		list.Keyspaces = s.withSuspensions(list.Keyspaces)
	}
	list.KeyspaceTotals.Count = int64(len(named))
	return protocol.Reply{Kind: protocol.ReplyStatus, Status: forVersion(*list, v)}, nil
}

// keyspaceReply completes the last reply to an operation that ended with err. typed gives an untyped error its code.
func keyspaceReply(reply protocol.Reply, err error, typed func(wire.GroupID, error) *wire.Error) (protocol.Reply, *wire.Error) {
	reply.Kind = protocol.ReplyKeyspace
	var behind *epoch.BehindError
	switch {
	case err == nil:
		reply.Outcome = protocol.OutcomeOK
	case errors.Is(err, flotilla.ErrNoKeyspace):
		reply.Outcome = protocol.OutcomeNotFound
	case errors.Is(err, flotilla.ErrKeyspaceExists):
		reply.Outcome = protocol.OutcomeConflict
	case errors.As(err, &behind):
		return reply, &wire.Error{Code: wire.CodeStaleEpoch, Detail: behind.Error()}
	default:
		return reply, explained(typed(reply.Group, err))
	}
	return reply, nil
}
