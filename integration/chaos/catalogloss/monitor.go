package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"flotilla/integration/chaos/cluster"
	"flotilla/integration/internal/testbed"
	"flotilla/server/backup"
)

// pollInterval is the time between two polls of the bucket or of a node. A figure may be too low by
// about that much.
const pollInterval = 500 * time.Millisecond

// expectUp says which nodes are up. It is called before nodes are stopped, and as soon as started
// ones listen.
func (s *scenario) expectUp(up []*cluster.Node) {
	s.up.Store(&up)
	for _, t := range s.tenants {
		t.mu.Lock()
		if !cluster.HaveMajority(up, t.group) {
			t.majority = time.Time{}
		} else if t.majority.IsZero() {
			t.majority = time.Now()
		}
		t.mu.Unlock()
	}
}

// followTenants measures the delays of all keyspaces until ctx ends. It reads the bucket itself,
// and asks no node.
func (s *scenario) followTenants(ctx context.Context, reader *backup.Reader) {
	defer reader.Close()
	for testbed.Sleep(ctx, pollInterval) {
		now := time.Now() // before the listing, so that a slow one is not held against the nodes
		spans, err := reader.List(ctx, "")
		if ctx.Err() != nil {
			return
		}

		s.stats.fail(err)
		shipped := map[string]int64{}
		for _, span := range spans {
			shipped[span.Name] = max(shipped[span.Name], span.ToRevision)
		}

		for _, t := range s.tenants {
			gap, lag, age := t.delays(now, shipped[t.name])
			s.stats.update(func(p *phase) {
				p.gap.observe(gap, t.name)
				p.lag.observe(lag, t.name)
				p.age.observe(age, t.name)
			})
		}
	}
}

// followReadiness measures for how long n is up but asks for no traffic, until ctx ends.
func (s *scenario) followReadiness(ctx context.Context, n *cluster.Node) {
	for lastReady := time.Now(); testbed.Sleep(ctx, pollInterval); {
		if n.Ready(ctx) == nil || ctx.Err() != nil || !slices.Contains(*s.up.Load(), n) {
			lastReady = time.Now()
			continue
		}
		s.stats.update(func(p *phase) {
			p.unready.observe(time.Since(lastReady), fmt.Sprint("node ", n.ID))
		})
	}
}

// exitRemoved is the exit code of a node that is no member any more.
const exitRemoved = 10

// exited judges a node that has ended by itself.
func (s *scenario) exited(n *cluster.Node, exit testbed.Exit) {
	report := fmt.Errorf("node %d ended with code %d: %s", n.ID, exit.Code, exit.LastLines)
	if up := s.up.Load(); up != nil && !slices.Contains(*up, n) && exit.Code == exitRemoved {
		logf("%v", report)
	} else {
		s.stats.fail(report)
	}
}
