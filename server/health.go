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
	"flotilla/internal/pause"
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
	}).Findings)
}

// missingParts are the codes of the faults which say that a node, a link or a voter is missing, or may be.
var missingParts = []string{
	"node_down", "node_foreign", "node_reverted", "node_silent", "node_failed", "link_down", "certificate_refused", "disk", "rebuilding",
	"replica_out_of_service", "replica_stuck", "replica_lagging", "group_electing", "group_short", "group_unknown", "catalog_frozen",
}

// whyNotWhole returns the first finding because of which no further node should be stopped, or nil.
func whyNotWhole(findings []protocol.Finding) error {
	for _, f := range findings {
		if f.Level == protocol.LevelOutage || f.Level == protocol.LevelFault && slices.Contains(missingParts, f.Code) {
			return errors.New(f.Text)
		}
	}
	return nil
}

func writeText(w http.ResponseWriter, code int, text string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.WriteHeader(code)
	_, _ = w.Write([]byte(text)) // a client that is gone is the only error
}
