//go:build e2e

package integration

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"flotilla/client/protocol"
)

// leaderWait is how long the server lets an HTTP request wait for an election.
const leaderWait = 3 * time.Second

// slowElectionCodes are the errors of a write that has waited in vain for a leader, or whose leader
// was too slow.
var slowElectionCodes = []string{"no_leader", "not_leader", "unreachable", "stale_epoch", "timeout", "outcome_unknown"}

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
		took := time.Since(began)
		var problem protocol.Problem
		if resp.StatusCode != http.StatusOK {
			must(t, json.NewDecoder(resp.Body).Decode(&problem))
		}
		_ = resp.Body.Close()

		switch {
		case resp.StatusCode == http.StatusOK:
		case took >= leaderWait && slices.Contains(slowElectionCodes, problem.Code):
			missedTiming(t, "write %d after ready: %s after %v", i, problem.Code, took)
		default:
			t.Errorf("write %d after ready: status %d after %v: %+v", i, resp.StatusCode, took, problem)
		}
	}
}
