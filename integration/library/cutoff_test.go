//go:build integration

package library_test

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"flotilla/server"
)

// The other nodes would answer a read of group 0 for it, but its own catalog no longer advances.
func TestANodeWhoseCatalogIsOutOfServiceStopsServing(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		s := server.New(c.hosts[3], server.Config{CutOffAfter: 20 * time.Second})
		defer func() { _ = s.Close(t.Context()) }()
		c.probes[3].Quarantine(0, errors.New("unknown command"))
		time.Sleep(time.Minute)
		w := httptest.NewRecorder()
		s.Handler().ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/v1/kv/k?consistency=stale", nil))
		if !strings.Contains(w.Body.String(), "no contact with the cluster") {
			t.Errorf("got %d %s", w.Code, w.Body)
		}
	})
}

// answerAt returns the status and the body that s gives for path.
func answerAt(s *server.Server, path string) string {
	w := httptest.NewRecorder()
	s.Handler().ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
	return fmt.Sprint(w.Code, " ", w.Body)
}

func TestOnlyAReplicaThatFailsAtTheStartKeepsItsNodeUnready(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		running := server.New(c.hosts[3], server.Config{})
		defer func() { _ = running.Close(t.Context()) }()
		time.Sleep(20 * time.Second)
		c.probes[3].Quarantine(1, errors.New("unknown command"))
		started := server.New(c.hosts[3], server.Config{})
		defer func() { _ = started.Close(t.Context()) }()
		time.Sleep(40 * time.Second)
		got := answerAt(started, "/readyz?verbose")
		if !strings.Contains(got, "[-] replicas: since its start") {
			t.Errorf("after a start: %s", got)
		}
		if got := answerAt(running, "/readyz?verbose"); !strings.HasPrefix(got, "200") {
			t.Errorf("while it runs: %s", got)
		}
	})
}
