//go:build integration

package library_test

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"flotilla"
)

// wantNothingServed fails if a group of h elects a leader, takes a write or answers a read.
func wantNothingServed(t *testing.T, h *flotilla.Host, groups ...flotilla.GroupID) {
	t.Helper()
	for _, id := range groups {
		g := h.Group(id)
		calls := map[string]func(context.Context, []byte) ([]byte, error){
			"Query":             g.Query,
			"QueryStale":        g.QueryStale,
			"QuerySerializable": g.QuerySerializable,
			"Propose": func(ctx context.Context, _ []byte) ([]byte, error) {
				result, err := g.Propose(ctx, []byte("1"))
				return result.Value, err
			},
		}
		for name, call := range calls {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			answer, err := call(ctx, nil)
			cancel()
			if err == nil || flotilla.CodeOf(err) == flotilla.CodeUnknownOutcome {
				t.Errorf("%s of group %d: %q, %v; want a refusal", name, id, answer, err)
			}
		}
		if s, _ := h.Replica(id); s.Leader != 0 {
			t.Errorf("node %d leads group %d", s.Leader, id)
		}
	}
}

// With one replica, each founder is the only voter of a group, and needs no message to elect
// itself.
func TestUndecidedFounderServesNothing(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { cfg.Replication = 1 }
		h := c.open(1)
		time.Sleep(3 * time.Second)
		wantNothingServed(t, h, 1, 2)

		c.open(2)
		c.open(3)
		c.awaitReady(1)
		if got := add(t, h, 1, 4); got != 4 {
			t.Errorf("the sum is %d, want 4", got)
		}
	})
}

func TestLoneFounderHoldsRequestsBackWhileItWaits(t *testing.T) {
	simulated(t, 1, func(t *testing.T, c *testCluster) {
		began := time.Now()
		_, err := c.open(1).Group(1).ProposeWait(t.Context(), []byte("1"))
		check(t, err)
		if waited := time.Since(began); waited < 2*time.Second {
			t.Errorf("a write was taken after %v, before an earlier cluster could have dialled", waited)
		}
	})
}

func TestWipedFirstNodeServesNothingByDefault(t *testing.T) {
	withLostBootstrapNode(t, "with its CA", 0, func(t *testing.T, c *testCluster) {
		h := c.open(1)
		wantNothingServed(t, h, 1)
		wantSplitBrain(t, h.Err())
	})

	withLostBootstrapNode(t, "with a new CA", 0, func(t *testing.T, c *testCluster) {
		cfg := c.config(1)
		cfg.TLS, cfg.CADir = nil, filepath.Join(c.DirOf(1), "ca")
		check(t, os.MkdirAll(c.DirOf(1), 0o700))
		h, err := flotilla.Open(t.Context(), cfg)
		check(t, err)
		c.hosts[1] = h

		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		if err := h.WaitReady(ctx); err == nil || !strings.Contains(err.Error(), "is connecting to it as a member") {
			t.Errorf("WaitReady: %v", err)
		}
		wantNothingServed(t, h, 1)

		// Once the earlier cluster is gone, the node founds its own.
		c.close(2)
		c.close(3)
		c.awaitReady(1)
	})
}
