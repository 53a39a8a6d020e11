package library_test

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"flotilla/server"
)

// The other nodes would answer a read of group 0 for it, but its own catalog stands still.
func TestANodeWhoseCatalogIsOutOfServiceStopsServing(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.openAll()
		s := server.New(c.hosts[3], server.Config{CutOffAfter: 20 * time.Second})
		defer func() { _ = s.Close(t.Context()) }()
		c.probes[3].Quarantine(0, errors.New("unknown command"))
		time.Sleep(time.Minute)
		w := httptest.NewRecorder()
		s.Handler().ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/v1/kv/k?consistency=stale", nil))
		if !strings.Contains(w.Body.String(), "no news of the cluster") {
			t.Errorf("got %d %s", w.Code, w.Body)
		}
	})
}
