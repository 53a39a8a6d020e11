package server

import (
	"fmt"
	"net/http"
	"strings"
)

// livez reports whether the process works, regardless of its peers.
func (s *Server) livez(w http.ResponseWriter, _ *http.Request) {
	if err := s.host.Health().Alive; err != nil {
		http.Error(w, "not alive: "+err.Error(), http.StatusServiceUnavailable)
		return
	}
	writeText(w, http.StatusOK, "ok\n")
}

// readyz reports whether the node serves: it has become ready, is not stopping, and passes every check.
func (s *Server) readyz(w http.ResponseWriter, r *http.Request) {
	serving := s.serving() // first: a node knows which votes it lacks only once it serves
	health := s.host.Health()
	checks := append([]Check{{Name: "alive", Err: health.Alive}, {Name: "serving", Err: serving}}, health.Checks...)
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
	default:
		writeText(w, code, "not ready; details: /readyz?verbose\n")
	}
}

// serving returns nil if the host serves and the server is open.
func (s *Server) serving() error {
	if s.life.Err() != nil {
		return errClosed
	}
	return s.host.Serving()
}

func writeText(w http.ResponseWriter, code int, text string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.WriteHeader(code)
	_, _ = w.Write([]byte(text)) // a client that is gone is the only error
}
