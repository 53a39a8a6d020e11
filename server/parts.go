package server

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/part"
	"flotilla/raft/wire"
)

// errStarting is the answer to a command whose part has not started yet. It uses CodeNoLeader,
// because clients retry after that code.
var errStarting = &wire.Error{Code: wire.CodeNoLeader, Detail: "the node is starting"}

var errNoBackup = &wire.Error{
	Code:   wire.CodeBadRequest,
	Detail: "this program has no continuous backup: see package server/backup",
}

// parts combines what the parts of the node have added to a server. It is immutable.
type parts struct {
	// starting says that Add has yet to be called, so a nil part may still come.
	starting bool
	handlers map[*ops.Op]handler
	findings []func() []protocol.Finding
	backup   part.Backup
	links    part.Links
	browse   http.HandlerFunc
}

// Add connects optional parts of the node to the server: their commands, findings and metrics. Pass
// the results of the methods Part of packages server/keyspaces, server/backup and server/etcd,
// once those have started. Calls of Add must not overlap.
func (s *Server) Add(added ...part.Part) {
	next := *s.parts.Load()
	next.starting = false
	next.handlers, next.findings = maps.Clone(next.handlers), slices.Clone(next.findings)
	for _, p := range added {
		for _, h := range p.Handlers {
			next.handlers[h.Op] = partHandler(h)
		}
		if p.Findings != nil {
			next.findings = append(next.findings, p.Findings)
		}
		if p.Browse != nil {
			next.browse = p.Browse
		}
		next.backup, next.links = cmp.Or(p.Backup, next.backup), cmp.Or(p.Links, next.links)
		if s.cfg.Registerer != nil {
			s.cfg.Registerer.MustRegister(p.Collectors...)
		}
	}
	s.parts.Store(&next)
}

// handlerOf returns the handler of op. If that belongs to a part which the node lacks, the handler
// refuses the command.
func (s *Server) handlerOf(op *ops.Op) handler {
	p := s.parts.Load()
	if h, found := p.handlers[op]; found {
		return h
	}
	if h, found := handlers[op]; found {
		return h
	}
	return direct(op, func(context.Context, *task) (protocol.Reply, *wire.Error) {
		if p.starting {
			return protocol.Reply{}, errStarting
		}
		return protocol.Reply{}, badRequest(fmt.Sprintf(
			"this program does not offer `%s`: ask a node of `flotilla serve`", op.Name))
	})
}

func partHandler(h part.Handler) handler {
	do := func(ctx context.Context, t *task, request any) (any, error) {
		return h.Do(ctx, part.Call{Seen: t.seen, CheckTakesReplicas: t.checkTakesReplicas}, request)
	}
	return bindCommand(h.Op, h.Decode, do, h.Encode, nil)
}

// partFindings returns the findings of the parts, and those of Config.Findings.
func (s *Server) partFindings() (list []protocol.Finding) {
	for _, find := range s.parts.Load().findings {
		list = append(list, find()...)
	}
	if s.cfg.Findings != nil {
		list = append(list, s.cfg.Findings()...)
	}
	return list
}

// backup returns the node's continuous backup, or nil if the program has none. It fails while that
// is not known yet.
func (t *task) backup() (part.Backup, error) {
	p := t.conn.server.parts.Load()
	if p.starting {
		return nil, errStarting
	}
	return p.backup, nil
}

// reviewWithoutBackup answers ops.ReviewBackup at a node where no backup runs. A backup that has
// yet to start counts as unreadable. Otherwise the review is empty.
func reviewWithoutBackup(_ context.Context, t *task, _ ops.KeyspaceRequest) (review ops.BackupReview, _ error) {
	if _, err := t.backup(); err != nil {
		review.Error = err.Error()
	}
	return review, nil
}

// heartbeatWithoutBackup is like reviewWithoutBackup, for ops.ShowHeartbeat.
func heartbeatWithoutBackup(_ context.Context, t *task, _ ops.BackupLocation) (beat ops.Heartbeat, _ error) {
	if _, err := t.backup(); err != nil {
		beat.Error = err.Error()
	}
	return beat, nil
}

// checkLink calls check for the request's keyspace, which is about to be deleted or suspended.
//
// While a keyspace takes over from its source, it makes the source refuse writes. If the keyspace
// stopped then, nobody would let the source take writes again. A program without links needs no
// check.
func (t *task) checkLink(ctx context.Context, check func(part.Links, context.Context, ops.Seen, string) error) error {
	switch p := t.conn.server.parts.Load(); {
	case p.starting:
		return errStarting
	case p.links != nil:
		return check(p.links, ctx, t.seen, t.keyspace.Name)
	}
	return nil
}

// browse serves the requests with which the status page reads a keyspace's keys.
func (s *Server) browse(w http.ResponseWriter, r *http.Request) {
	if serve := s.parts.Load().browse; serve != nil {
		serve(w, r)
		return
	}
	writeJSON(w, http.StatusNotFound, map[string]string{
		"message": "this node has no etcd port, so it shows no keys: ask one with --etcd-listen",
	})
}
