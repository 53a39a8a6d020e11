package server

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestProfilerIsOnlyAtTheNodesHandler(t *testing.T) {
	if _, pattern := http.DefaultServeMux.Handler(httptest.NewRequest("GET", "/debug/pprof/heap", nil)); pattern != "" {
		t.Errorf("importing this package adds %q to the default mux", pattern)
	}
	const gzip = "\x1f\x8b"
	w := newWeb(t, Config{Debug: true})
	for path, want := range map[string]string{
		"": "goroutine?debug=1", "heap": gzip, "goroutine?debug=1": "goroutine profile", "cmdline": "server.test", "symbol": "num_symbols",
		"profile?seconds=0.01": gzip, "trace?seconds=0.01": " trace", "nothing": "Unknown profile", "heap?seconds=1": "pprof -base",
	} {
		if _, body, _ := w.do(t, "GET", profilerPrefix+path, ""); !strings.Contains(body, want) {
			t.Errorf("%s: %.100q, want %q", path, body, want)
		}
	}
}
