package server

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/survey"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// livez reports whether the process works, regardless of its peers.
func (s *Server) livez(w http.ResponseWriter, _ *http.Request) {
	if err := s.host.Health().Alive; err != nil {
		http.Error(w, "not alive: "+err.Error(), http.StatusServiceUnavailable)
		return
	}
	writeText(w, http.StatusOK, "ok\n")
}

// readyz reports whether the node should get traffic: it serves, is not stopping, and passes
// every check.
//
// With ?whole the cluster must also be "whole", which means that it has all its nodes and replicas.
// A rolling restart waits for that before it stops the next node. ?whole=others is asked of a node
// that is about to stop. It leaves out that node's own checks and replicas, which the stop takes
// away anyway.
func (s *Server) readyz(w http.ResponseWriter, r *http.Request) {
	// Call serving before Health. Health knows which replicas cannot vote only once the node
	// serves. In the other order, a node that begins to serve between the two calls could wrongly
	// pass all checks.
	serving := s.serving()
	health := s.host.Health()
	checks := append([]Check{{Name: "alive", Err: health.Alive}, {Name: "serving", Err: serving}}, health.Checks...)
	if r.URL.Query().Has("whole") {
		others := r.URL.Query().Get("whole") == "others"
		if others {
			checks = nil
		}
		// No survey can turn a failed check into a 200. It would only take time from a node that is
		// rebuilding, and the pause after it would delay the first answer that can be 200.
		hasFailed := slices.ContainsFunc(checks, func(c Check) bool { return c.Err != nil })
		if !hasFailed || r.URL.Query().Has("verbose") {
			checks = append(checks, Check{Name: "whole", Err: s.checkWhole(others)})
		}
	}

	code := http.StatusOK
	var text strings.Builder
	for _, c := range checks {
		if c.Err != nil {
			code = http.StatusServiceUnavailable
			fmt.Fprintf(&text, "[-] %s: %v\n", c.Name, c.Err)
			continue
		}
		fmt.Fprintf(&text, "[+] %s ok", c.Name)
		if c.Note != "" {
			fmt.Fprintf(&text, ": %s", c.Note)
		}
		text.WriteByte('\n')
	}

	switch {
	case r.URL.Query().Has("verbose"):
		writeText(w, code, text.String())
	case code == http.StatusOK:
		writeText(w, code, "ok\n")
	case r.URL.Query().Has("whole"):
		writeText(w, code, "not whole; details: /readyz?whole&verbose\n")
	default:
		writeText(w, code, "not ready; details: /readyz?verbose\n")
	}
}

// serving returns nil if the node can serve clients: this server is not closed, the host serves,
// and the node has not lost contact with the cluster.
func (s *Server) serving() error {
	if s.ctx.Err() != nil {
		return errClosed
	}
	return cmp.Or(s.host.Serving(), s.contact.Err())
}

// wholeChecks limits the rate of the surveys for /readyz?whole, which anyone may request. A survey
// collects the reports of all nodes. The embedded field surveys lets concurrent requests share one,
// and next is the earliest time for the next survey.
type wholeChecks struct {
	surveys
	next time.Time // guarded by surveys.turn
}

// checkWhole returns nil if a survey that begins after the call finds no node or replica missing.
// Concurrent callers share one survey. If exceptSelf is set, the replicas on this node may be
// missing.
func (s *Server) checkWhole(exceptSelf bool) error {
	// After each survey, pause for four times as long as it worked, but at most a second.
	// Unauthorized callers then cannot keep the nodes busy with surveys. The delays between a
	// survey's rounds do not count, because they keep no node busy.
	const idlePerWork, maxIdle = 4, time.Second
	st := s.wholeChecks.share(func() *protocol.Status {
		// Sleep fails only if the server is closing, and the check "serving" reports that.
		_ = syncutil.Sleep(s.ctx, time.Until(s.wholeChecks.next))
		before := s.surveys.worked.Load()
		surveyed := s.survey()
		worked := time.Duration(s.surveys.worked.Load() - before)
		s.wholeChecks.next = time.Now().Add(min(idlePerWork*worked, maxIdle))
		return surveyed
	})
	if exceptSelf {
		return whyNotWhole(st, st.Node)
	}
	return whyNotWhole(st, wire.NoNode)
}

// missingNodeCodes are the codes of those findings, or warnings of a survey, which say that a node
// or a connection between nodes is missing, or may be.
var missingNodeCodes = []string{
	findings.FoundersAwaited.Code, findings.NodeForeign.Code, findings.NodeReverted.Code, findings.DiskAwaited.Code,
	findings.NodeSilent.Code, findings.NodeFailed.Code, findings.PathOneWay.Code, findings.PathTooNarrow.Code,
	findings.LinkDown.Code, findings.CertificateRefused.Code, findings.Disk.Code, findings.Rebuilding.Code,
	findings.PathDetour.Code,
}

// whyNotWhole returns the first reason in the survey st why no further node should be stopped, or
// nil if there is none. stopping is the node that is about to stop, or NoNode. A group that lacks
// only the replica on that node loses nothing by the stop.
func whyNotWhole(st *protocol.Status, stopping wire.NodeID) error {
	for _, f := range st.Findings {
		// A node that is down counts as missing only while it is still a voter somewhere.
		if slices.Contains(missingNodeCodes, f.Code) || (f.Code == findings.NodeDown.Code && voterDown(st)) {
			return errors.New(f.Text)
		}
	}

	for _, g := range st.Groups {
		if blocksStop(st, &g, stopping) {
			return errors.New(survey.NameGroups(fmt.Sprintf("group %d is %s", g.ID, g.State), st.Names()))
		}
	}
	return nil
}

// blocksStop reports whether the state of the group g is a reason to stop no further node. stopping
// is as for whyNotWhole.
func blocksStop(st *protocol.Status, g *protocol.GroupStatus, stopping wire.NodeID) bool {
	unhealthyVoter := func(r protocol.ReplicaStatus) bool {
		return r.State != protocol.ReplicaOK && slices.Contains(g.Voters, r.Node)
	}
	switch {
	case g.State == "", g.State == protocol.GroupOK:
		return false
	case g.State == protocol.GroupLagging && !slices.ContainsFunc(g.Replicas, unhealthyVoter):
		return false // Only learners are behind.
	case lacksOnly(g, stopping):
		return false // Only the replica on the stopping node is missing.
	case survey.MajorityRemoved(st, g):
		// A majority of the voters was removed from the cluster. Waiting does not repair that.
		return false
	case hasNothingLeft(g):
		// The disks of all its voters were given up. No stop can cost it anything.
		return false
	case slices.ContainsFunc(g.Replicas, leftClosed):
		// The operator has taken a replica out of service with the flag --leave-closed. Setting
		// that flag needs a restart, so the operator restarts one node after the other with it. The
		// replica on the first node must not block the remaining restarts.
		return false
	}
	return true
}

// hasNothingLeft reports whether g has no leader, and all its replicas are known to be empty.
func hasNothingLeft(g *protocol.GroupStatus) bool {
	mayHaveState := func(r protocol.ReplicaStatus) bool { return r.State != protocol.ReplicaEmpty }
	return g.State == protocol.GroupLeaderless &&
		len(g.Replicas) >= len(g.Voters) &&
		!slices.ContainsFunc(g.Replicas, mayHaveState)
}

// voterDown reports whether some node that is down is still a voter in a group. A node whose
// replicas have all been replaced does not count.
func voterDown(st *protocol.Status) bool {
	for _, n := range st.Nodes {
		if n.Reached || n.State == "removed" {
			continue
		}
		hasVoter := func(g protocol.GroupStatus) bool { return slices.Contains(g.Voters, n.ID) }
		if slices.ContainsFunc(st.Groups, hasVoter) {
			return true
		}
	}
	return false
}

// lacksOnly reports whether node is the only voter of g that has no healthy replica.
func lacksOnly(g *protocol.GroupStatus, node wire.NodeID) bool {
	// lacking are the voters without a healthy replica.
	lacking := slices.DeleteFunc(slices.Clone(g.Voters), func(voter wire.NodeID) bool {
		return slices.ContainsFunc(g.Replicas, func(r protocol.ReplicaStatus) bool {
			return r.Node == voter && r.State == protocol.ReplicaOK
		})
	})
	return slices.Equal(lacking, []wire.NodeID{node})
}

// leftClosed reports whether r is out of service because the operator has asked for it.
func leftClosed(r protocol.ReplicaStatus) bool {
	return r.Reason == protocol.ReasonLeftClosed
}

func writeText(w http.ResponseWriter, code int, text string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.WriteHeader(code)
	_, _ = w.Write([]byte(text)) // this fails only if the client is gone
}
