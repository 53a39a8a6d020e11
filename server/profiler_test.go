package server

import (
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/pprof/profile"
)

func TestProfilerIsOnlyAtTheNodesHandler(t *testing.T) {
	_, pattern := http.DefaultServeMux.Handler(httptest.NewRequest("GET", "/debug/pprof/heap", nil))
	if pattern != "" {
		t.Errorf("importing this package adds %q to the default mux", pattern)
	}

	const gzip = "\x1f\x8b"
	w := newHTTPNode(t, Config{Debug: true})
	for path, want := range map[string]string{
		"":                     "goroutine?debug=1",
		"heap":                 gzip,
		"goroutine?debug=1":    "goroutine profile",
		"cmdline":              "server.test",
		"symbol":               "num_symbols",
		"profile?seconds=0.01": gzip,
		"trace?seconds=0.01":   " trace",
		"nothing":              "Unknown profile",
		"heap?seconds=0.01":    gzip,
	} {
		if _, body, _ := w.do(t, "GET", profilerPrefix+path, ""); !strings.Contains(body, want) {
			t.Errorf("%s: %.100q, want %q", path, body, want)
		}
	}
}

// This test replaces the default mux and the default log, so it must not be parallel.
func TestAGuardedNodeWarnsOfTheDefaultMux(t *testing.T) {
	defer func(mux *http.ServeMux) { http.DefaultServeMux = mux }(http.DefaultServeMux)
	defer log.SetOutput(log.Writer())
	for name, c := range map[string]struct {
		cfg      Config
		ownMux   bool
		warnings int
	}{
		"token":        {Config{Token: []byte("secret")}, false, 1},
		"certificates": {Config{ClientCerts: true}, false, 1},
		"no guard":     {Config{}, false, 0},
		"its own mux":  {Config{ClientCerts: true}, true, 0},
	} {
		var logged strings.Builder
		log.SetOutput(&logged)
		http.DefaultServeMux = http.NewServeMux()
		mux := http.DefaultServeMux
		if c.ownMux {
			mux = http.NewServeMux()
		}
		mux.Handle("/", newHTTPNode(t, c.cfg).server.Handler())
		for range 2 {
			mux.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("GET", "/version", nil))
		}
		if got := strings.Count(logged.String(), "/debug/vars"); got != c.warnings {
			t.Errorf("%s: %d warnings, want %d", name, got, c.warnings)
		}
	}
}

func TestProfilesOfContentionHaveSamples(t *testing.T) {
	var mu sync.Mutex
	var contenders sync.WaitGroup
	t.Cleanup(contenders.Wait)
	// With two contenders, the mutex's queue empties at each turn. The runtime does not time a
	// queue that has had waiters ever since before the sampling began.
	for range 2 {
		contenders.Go(func() {
			for t.Context().Err() == nil {
				mu.Lock()
				time.Sleep(time.Millisecond)
				mu.Unlock()
			}
		})
	}

	for _, name := range []string{"mutex", "block"} {
		for try := 0; ; try++ {
			response := httptest.NewRecorder()
			serveProfile(response, httptest.NewRequest("GET", profilerPrefix+name+"?seconds=0.05", nil))
			p, err := profile.Parse(response.Body)
			if err != nil || try == 100 {
				t.Fatalf("%s has no samples: %v", name, err)
			}
			if len(p.Sample) > 0 {
				break
			}
		}
	}
}
