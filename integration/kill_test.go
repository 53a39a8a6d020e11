package integration

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"
)

var (
	rounds  = flag.Int("rounds", 2, "rounds of TestKillAllAtOnce; 50 is the long run")
	puts    = flag.Int("puts", 500, "writes before the first round of TestKillAllAtOnce; 10000 is the long run")
	tries   = flag.Int("tries", 3, "leaders killed by TestLeaderKilled; 100 is the long run")
	workers = flag.Int("clients", 16, "concurrent writers of the loads")
)

// termsAndEpoch are the epoch and the terms at one moment. They must never fall.
type termsAndEpoch struct {
	epoch uint64
	terms map[uint64]uint64 // by group
}

func (c *testCluster) termsAndEpoch(t *testing.T) termsAndEpoch {
	t.Helper()
	m := termsAndEpoch{terms: map[uint64]uint64{}}
	for id := 1; id <= c.Size(); id++ {
		st, err := c.Status(id)
		if err != nil {
			t.Fatalf("status of node %d: %v", id, err)
		}
		m.epoch = max(m.epoch, st.Epoch)
		for _, g := range st.Groups {
			m.terms[g.ID] = max(m.terms[g.ID], g.Term)
		}
	}
	return m
}

// mustFollow fails unless m can be the state after all nodes were restarted in the state old: a new
// metadata leader had to be elected, so term and epoch of group 0 rose; no other term fell.
func (m termsAndEpoch) mustFollow(t *testing.T, old termsAndEpoch) {
	t.Helper()
	if m.epoch <= old.epoch {
		t.Errorf("epoch did not rise over a restart of all nodes: %d, then %d", old.epoch, m.epoch)
	}
	for group, term := range old.terms {
		if m.terms[group] < term || (group == 0 && m.terms[group] == term) {
			t.Errorf("group %d: term %d before the restart, %d after", group, term, m.terms[group])
		}
	}
}

// TestLeaderKilled kills the leader of the group that is written to. With -timing, the next
// acknowledged write comes within three seconds in 99 of 100 tries; nothing acknowledged is lost or
// applied twice.
func TestLeaderKilled(t *testing.T) {
	c := startCluster(t)
	writes := new(WriteLoad)
	var gaps []time.Duration
	for try := range *tries {
		victim := c.leaderOf(t, 1)
		load, stop := context.WithCancel(t.Context())
		survivors := c.storesWithout(t, victim)
		key := c.probeKey(t, survivors[0], 1, fmt.Sprintf("probe-%d", try))
		var wg sync.WaitGroup
		wg.Go(func() { writes.Fill(load, paced(survivors...), *workers, fmt.Sprintf("try-%d", try), 0) })
		c.awaitWrites(t, writes, 100)
		c.Kill(victim)
		gaps = append(gaps, c.firstWrite(t, survivors[0], key))
		stop()
		wg.Wait()
		c.startAll(t)
	}

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	must(t, writes.Verify(ctx, c.stores(t)[0]))
	slices.Sort(gaps)
	total, unknown, refused := writes.Counts()
	t.Logf("%d leaders killed; next acknowledged write after p50 %v, max %v; %d acknowledged writes there, %d unknown, %d refused",
		*tries, gaps[len(gaps)/2].Round(time.Millisecond), gaps[len(gaps)-1].Round(time.Millisecond), total,
		unknown, refused)
	slow := 0
	for _, gap := range gaps {
		if gap > 3*time.Second {
			slow++
		}
	}
	if slow > max(1, len(gaps)/100) { // 99 of 100; of a few tries one may be the hundredth
		missedTiming(t, "%d of %d tries took longer than 3 s to the next acknowledged write: %v", slow, len(gaps), gaps)
	}
}
