//go:build e2e

package integration

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"
)

// leaderWait is how long the server lets an HTTP request wait for an election.
const leaderWait = 3 * time.Second

// TestFirstWrites: a node of a cluster that has just started takes writes to every group as soon as
// it is ready, because requests wait for elections that are still under way.
func TestFirstWrites(t *testing.T) {
	c := startCluster(t)
	c.Kill()
	for id := range c.Size() {
		must(t, c.Start(id+1))
	}

	web := c.nodes[1].HTTP
	c.poll(t, "node 2 is ready", 20*time.Millisecond, func() error {
		resp, err := http.Get("http://" + web + "/readyz")
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		if resp.StatusCode != http.StatusOK {
			return fmt.Errorf("status %d", resp.StatusCode)
		}
		return nil
	})
	for i := range 6 {
		r, err := http.NewRequestWithContext(
			t.Context(),
			http.MethodPut,
			fmt.Sprintf("http://%s/v1/kv/first-%d", web, i),
			strings.NewReader("x"),
		)
		must(t, err)
		began := time.Now()
		resp, err := http.DefaultClient.Do(r)
		must(t, err)
		_ = resp.Body.Close()
		switch took := time.Since(began); {
		case resp.StatusCode == http.StatusOK:
		case took >= leaderWait:
			missedTiming(t, "write %d after ready: status %d after %v", i, resp.StatusCode, took)
		default:
			t.Errorf("write %d after ready: status %d", i, resp.StatusCode)
		}
	}
}
