package server

import (
	"crypto/sha256"
	"net/http"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// This file has what is said about a node that waits to be admitted with another data directory
// (internal/host/DESIGN.md#empty-directories): the finding, and the HTTP port of such a node while
// it has no Host yet.

// waitingFinding returns the finding of the node self about the node id, which may be the same. A
// survey completes the command in it.
func waitingFinding(self, id wire.NodeID) protocol.Finding {
	text := phrase.Of("node %d runs without the data directory that the cluster knows, and waits", id)
	if id == self {
		return emit.OnNode(id, findings.DiskAwaited, text, findings.AskMember)
	}
	next, _ := findings.RecoveryStep(findings.MountOrRecover, "`flotilla cluster recover --lost-disk "+id.String()+"`")
	return emit.About(id, findings.DiskAwaited, text, next)
}

// WaitingHandler returns the HTTP handler for a node whose Open waits until the cluster admits it.
// self is that node, and refusal returns the last answer of a member. The node is alive and not
// ready. Its /v1/status lists only itself, with the refusal, to the callers that cfg lets in.
func WaitingHandler(cfg Config, cluster string, self protocol.NodeStatus, refusal func() error) http.Handler {
	tokenHash := sha256.Sum256(cfg.Token)
	// The node has no catalog, and so knows no revocations. It has no data to show either.
	mayAsk := func(r *http.Request) bool {
		switch {
		case len(cfg.Token) > 0:
			return hasBearerToken(r, tokenHash)
		case cfg.ClientCerts:
			return leafOf(r.TLS) != nil
		}
		return !cfg.LocalNames || isLocalhostOrIP(r.Host)
	}

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Cache-Control", "no-store")
		switch {
		case r.URL.Path == "/livez":
			writeText(w, http.StatusOK, "ok\n")
		case r.URL.Path == "/v1/status" && mayAsk(r):
			writeJSON(w, http.StatusOK, waitingStatus(cluster, self, refusal()))
		default:
			writeText(w, http.StatusServiceUnavailable,
				"not ready: this node waits to be admitted; details: /v1/status, and its log\n")
		}
	})
}

func waitingStatus(cluster string, self protocol.NodeStatus, refusal error) *protocol.Status {
	text := phrase.Of("node %d is not admitted yet: %v", self.ID, phrase.Detail(refusal))
	st := &protocol.Status{
		Cluster:  cluster,
		Node:     self.ID,
		Nodes:    []protocol.NodeStatus{self},
		Findings: []protocol.Finding{emit.OnNode(self.ID, findings.DiskAwaited, text, findings.AskMember)},
	}
	st.Verdict = survey.Verdict(st.Findings)
	st.Normalize()
	return st
}
