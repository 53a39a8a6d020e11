package server

import (
	"cmp"
	"context"
	"fmt"
	"maps"

	"flotilla"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
	"flotilla/server/bundle"
)

// newBundleSource returns the source of this node's files for `flotilla debug bundle`. It adds the
// node's report, its version and Config.BundleDocuments to those files.
func (s *Server) newBundleSource(host *flotilla.Host) *bundle.Source {
	documents := map[string]func() any{
		"status":  func() any { return s.report() },
		"version": func() any { return s.cfg.Version },
	}
	maps.Copy(documents, s.cfg.BundleDocuments)
	return bundle.NewSource(s.ctx, host, s.cfg.Metrics, documents)
}

// debugBundle answers a request for one file of a debug bundle, or for the index of the files.
func debugBundle(ctx context.Context, t *task, q ops.BundleRequest) (ops.BundleFile, error) {
	return t.conn.server.bundle.Answer(ctx, q), nil
}

// bundleText describes such a request for the audit log.
func bundleText(q ops.BundleRequest) (keyspace, target string) {
	target = fmt.Sprintf("%.64s", cmp.Or(q.File, "index"))
	if q.Node != wire.NoNode {
		target += " of node " + q.Node.String()
	}
	return "", target
}
