package server

import (
	"context"
	"fmt"
	"net/http"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/diagnose"
	"flotilla/server/keyspaces"
)

// findKeyspace returns the part of this node that runs the keyspaces, and the group of the keyspace
// with the given name. If this node knows the name, it needs no quorum of group 0.
func (t *task) findKeyspace(ctx context.Context, name string) (*keyspaces.Node, *flotilla.Group, error) {
	node, err := t.keyspaces()
	if err != nil {
		return nil, nil, err
	}
	g, err := t.host().Keyspace(ctx, name)
	return node, g, err
}

// diagnoseKeyspace carries out the command ops.Diagnose, which says why a keyspace is full or slow.
// The result names keys only if the caller may read the keyspace.
func diagnoseKeyspace(ctx context.Context, t *task, q ops.KeyspaceRequest) (ops.Diagnosis, error) {
	keyspaces, g, err := t.findKeyspace(ctx, q.Keyspace)
	if err != nil {
		return ops.Diagnosis{}, err
	}
	return keyspaces.Diagnose(ctx, diagnose.Query{Group: g.ID(), Keys: t.conn.rights.MayRead(q.Keyspace)}), nil
}

func compactKeyspace(ctx context.Context, t *task, q ops.CompactRequest) (ops.Compaction, error) {
	keyspaces, g, err := t.findKeyspace(ctx, q.Keyspace)
	if err != nil {
		return ops.Compaction{}, err
	}
	return keyspaces.CompactNow(ctx, g, q.Revision)
}

// compactText describes a request to compact for the audit log.
func compactText(q ops.CompactRequest) (keyspace, target string) {
	if q.Revision == 0 {
		return q.Keyspace, "the current revision"
	}
	return q.Keyspace, fmt.Sprint("revision ", q.Revision)
}

// httpDiagnosis serves a keyspace's diagnosis, without keys, to anyone who may see the status. A
// request with the parameter "keys" goes to browse instead, which checks the caller's rights
// in the keyspace.
func (s *Server) httpDiagnosis(w http.ResponseWriter, r *http.Request) {
	if r.URL.Query().Has("keys") && s.parts.Load().browse != nil {
		r.SetPathValue("what", "diagnosis")
		s.browse(w, r)
		return
	}
	id, found := s.view().Keyspace(r.PathValue("keyspace"))
	if !found {
		writeProblem(w, http.StatusNotFound, noSuchKeyspace)
		return
	}
	writeJSON(w, http.StatusOK, s.keyspaces.Diagnose(r.Context(), diagnose.Query{Group: id}))
}
