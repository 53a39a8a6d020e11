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
	"flotilla/internal/guard"
	"flotilla/internal/pause"
	"flotilla/server/survey"
)

// livez reports whether the process works, regardless of its peers.
func (s *Server) livez(w http.ResponseWriter, _ *http.Request) {
	if err := s.host.Health().Alive; err != nil {
		http.Error(w, "not alive: "+err.Error(), http.StatusServiceUnavailable)
		return
	}
	writeText(w, http.StatusOK, "ok\n")
}

// readyz reports whether the node should get traffic: it serves, is not stopping, and passes every check.
// With ?whole the cluster must be whole too, which is what a rolling restart waits for.
func (s *Server) readyz(w http.ResponseWriter, r *http.Request) {
	serving := s.serving() // first: a node knows which votes it lacks only once it serves
	health := s.host.Health()
	checks := append([]Check{{Name: "alive", Err: health.Alive}, {Name: "serving", Err: serving}}, health.Checks...)
	if r.URL.Query().Has("whole") {
		checks = append(checks, Check{Name: "whole", Err: s.whole()})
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

// serving returns nil if the host serves, the server is open and the node is not cut off.
func (s *Server) serving() error {
	if s.life.Err() != nil {
		return errClosed
	}
	return cmp.Or(s.host.Serving(), s.contact.Err())
}

// wholeChecks paces the surveys of /readyz?whole, for which anybody may ask.
type wholeChecks struct {
	surveys
	next time.Time // guarded by surveys.mu
}

// whole returns nil if a survey that begins after the call finds the cluster whole.
func (s *Server) whole() error {
	const restPerWork, maxRest = 4, time.Second
	return whyNotWhole(s.wholeChecks.share(func() *protocol.Status {
		_ = pause.For(s.life, time.Until(s.wholeChecks.next)) // a server that closes fails another check
		began := time.Now()
		view := s.survey()
		s.wholeChecks.next = time.Now().Add(min(restPerWork*time.Since(began), maxRest))
		return view
	}))
}

// missingParts are the codes of the findings which say that a node or a link is missing, or may be.
var missingParts = []string{
	"founders_awaited", "node_down", "node_foreign", "node_reverted", "node_silent", "node_failed", "link_down", "certificate_refused",
	"disk", "rebuilding",
}

// whyNotWhole returns the first thing in a survey because of which no further node should be stopped, or nil.
func whyNotWhole(st *protocol.Status) error {
	for _, f := range st.Findings {
		if slices.Contains(missingParts, f.Code) {
			return errors.New(f.Text)
		}
	}
	for _, g := range st.Groups {
		ailingVoter := func(r protocol.ReplicaStatus) bool {
			return r.State != protocol.ReplicaOK && slices.Contains(g.Voters, r.Node)
		}
		switch {
		case g.State == "", g.State == protocol.GroupOK:
		case g.State == protocol.GroupLagging && !slices.ContainsFunc(g.Replicas, ailingVoter):
		case slices.ContainsFunc(g.Replicas, leftClosed): // or the flag could not be given to one node after the other
		default:
			return errors.New(survey.NameGroups(fmt.Sprintf("group %d is %s", g.ID, g.State), st.Names()))
		}
	}
	return nil
}

// leftClosed reports whether r is out of service because the operator has asked for it. A survey has that only in words.
func leftClosed(r protocol.ReplicaStatus) bool {
	return strings.Contains(r.Reason, guard.ErrLeftClosed.Error())
}

func writeText(w http.ResponseWriter, code int, text string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.WriteHeader(code)
	_, _ = w.Write([]byte(text)) // a client that is gone is the only error
}
