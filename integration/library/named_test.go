package library_test

import (
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"flotilla"
)

// withNamedKind gives a node the kind "other" beside the default one. Both can be saved.
func withNamedKind(cfg *flotilla.Config) {
	withDurableCounters(cfg)
	cfg.Kinds = map[string]flotilla.Kind{"other": {New: cfg.NewMachine}}
}

func ensureNamed(t testing.TB, h *flotilla.Host, name string, replicas int) *flotilla.Group {
	t.Helper()
	g, err := h.Admin().EnsureNamedGroup(t.Context(), name, flotilla.GroupSpec{Replicas: replicas})
	check(t, err)
	return g
}

// wantNamed checks that h lists exactly these names for the default kind.
func wantNamed(t *testing.T, h *flotilla.Host, want ...string) {
	t.Helper()
	groups, err := h.NamedGroups(t.Context(), "")
	check(t, err)
	var names []string
	for _, g := range groups {
		names = append(names, g.Name())
	}
	if !slices.Equal(names, want) {
		t.Fatalf("node %d lists %q, want %q", h.NodeID(), names, want)
	}
}

// hasVoters reports whether the group of that name has n voters, and no move is under way.
func hasVoters(h *flotilla.Host, name string, n int) bool {
	view := h.View()
	id, found := view.NamedGroup(name)
	g, _ := view.FindGroup(id)
	return found && g.Settled() && len(g.Members.Voters) == n
}

// All nodes ask for the same names at once, and each name gets one group. After a deletion, the
// name gets an empty group that no old handle reaches.
func TestNamedGroupsAtAllNodes(t *testing.T) {
	simulated(t, 3, func(t *testing.T, c *testCluster) {
		c.change = withNamedKind
		c.openAll()
		ctx := t.Context()
		replicas := map[string]int{"orders/17": 1, "User_42": 0}
		var calls sync.WaitGroup
		for _, h := range c.hosts {
			for name, n := range replicas {
				calls.Go(func() {
					g, err := h.Admin().EnsureNamedGroup(ctx, name, flotilla.GroupSpec{Replicas: n})
					if err == nil {
						_, err = g.Propose(ctx, []byte("1"))
					}
					if err != nil {
						t.Errorf("%s at node %d: %v", name, h.NodeID(), err)
					}
				})
			}
		}
		calls.Wait()
		wantNamed(t, c.hosts[1], "User_42", "orders/17")
		if !hasVoters(c.hosts[1], "orders/17", 1) || !hasVoters(c.hosts[1], "User_42", 3) {
			t.Errorf("the groups have not begun with their own sizes: %+v", c.hosts[1].Status().Groups)
		}

		for name, n := range replicas {
			old, err := c.hosts[2].NamedGroup(ctx, name)
			check(t, err)
			if got := sum(t, c.hosts[2], old.ID()); got != 3 {
				t.Errorf("%s counts %d, want 3", name, got)
			}
			for range 2 {
				check(t, c.hosts[3].Admin().DeleteNamedGroup(ctx, name))
			}
			if _, err := c.hosts[3].NamedGroup(ctx, name); !errors.Is(err, flotilla.ErrNoGroup) {
				t.Errorf("%s after its deletion: %v", name, err)
			}

			next := ensureNamed(t, c.hosts[2], name, n)
			_, err = old.Propose(ctx, []byte("1"))
			if flotilla.CodeOf(err) != flotilla.CodeUnknownGroup || old.Name() != name {
				t.Errorf("the old handle of %s is called %q, and answers %v", name, old.Name(), err)
			}
			if got := sum(t, c.hosts[1], next.ID()); got != 0 || next.ID() == old.ID() {
				t.Errorf("%s was group %d, is %d, and counts %d", name, old.ID(), next.ID(), got)
			}
		}

		check(t, c.hosts[1].Admin().DeleteGroup(ctx, ensureNamed(t, c.hosts[1], "User_42", 0).ID()))
		wantNamed(t, c.hosts[2], "orders/17")
	})
}

func TestNamedGroupsSurviveRestartAndRestore(t *testing.T) {
	simulated(t, 3, func(t *testing.T, a *testCluster) {
		a.change = withDurableCounters
		a.openAll()
		replicas := map[string]int{"one": 1, "two": 2, "three": 3}
		for name, n := range replicas {
			add(t, a.hosts[1], ensureNamed(t, a.hosts[1], name, n).ID(), uint64(n))
		}
		wantAll := func(h *flotilla.Host) {
			t.Helper()
			for name, n := range replicas {
				g, err := h.NamedGroup(t.Context(), name)
				check(t, err)
				row, _ := h.View().FindGroup(g.ID())
				if got := sum(t, h, g.ID()); got != uint64(n) || len(row.Origin.Voters) != n || !hasVoters(h, name, n) {
					t.Errorf("%s counts %d, began with %v, and has %v", name, got, row.Origin.Voters, row.Members.Voters)
				}
			}
		}

		a.restartOnly(1, 2, 3)
		wantAll(a.hosts[2])

		path, _ := a.save()
		a.closeAll()
		b := a.restoredFrom(path, 4)
		defer b.closeAll()
		b.openAll()
		sleepFor(t, 5*time.Second)
		wantAll(b.hosts[4])
	})
}
