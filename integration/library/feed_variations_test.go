//go:build integration

package library_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/integration/clustertest"
	"flotilla/internal/format/level"
	"flotilla/internal/host/probe"
)

func forwardFrames(h *flotilla.Host) uint64 { return h.Stats().Transport.Forward.SentFrames }

func TestIdleReadersWakeNoGroupAndShareOneCall(t *testing.T) {
	withFeed(t, 4, feedConfig(3), func(t *testing.T, c *feedCluster) {
		c.write(1, 0)
		count, cursor := countAt(t, c.at(1))
		away, leader := c.away(), c.Leader(1)
		time.Sleep(20 * time.Second)
		framesIn := func(d time.Duration) uint64 {
			before := forwardFrames(c.Node(away))
			time.Sleep(d)
			return forwardFrames(c.Node(away)) - before
		}
		usual := framesIn(time.Minute)

		ended := make(chan error)
		const readers = 100
		for range readers {
			for _, id := range []flotilla.NodeID{away, leader} {
				s := subscribe(t, c.at(id), count, cursor)
				go func() { ended <- s.readThrough(count + 10) }()
			}
		}
		for range 20 {
			time.Sleep(100 * time.Millisecond)
			if s, _ := c.Node(leader).Replica(1); !s.Asleep {
				t.Fatal("the group is awake")
			}
		}
		if got := framesIn(time.Minute); got > usual+1 {
			t.Errorf("%d frames with idle readers, and %d without", got, usual)
		}
		before := c.Node(away).Stats().Transport.Forward.ReceivedBytes
		c.write(10, 1<<10)
		for range 2 * readers {
			check(t, <-ended)
		}
		if got := c.Node(away).Stats().Transport.Forward.ReceivedBytes - before; got > 20<<10 {
			t.Errorf("the node has received %d bytes for commands of 10 KiB", got)
		}
	})
}

func TestFeedCarriesTheLargestCommands(t *testing.T) {
	cfg := flotilla.Config{Groups: 1, Replication: 1, NewMachine: newTally}
	withFeed(t, 2, cfg, func(t *testing.T, c *feedCluster) {
		ended := subscribeNow(t, c.at(c.away())).inBackground(3)
		c.write(1, 4<<20)
		c.write(1, 20<<10)
		c.write(1, 0)
		check(t, <-ended)
	})
}

// The group drops its log faster than the reader loads the state.
func TestResyncEndsUnderHeavyWrites(t *testing.T) {
	withFeed(t, 1, feedConfig(1), func(t *testing.T, c *feedCluster) {
		attempt := func() error {
			s := subscribeNow(t, c.at(1))
			defer s.stop()
			c.flood()
			return s.readThrough(c.written)
		}
		if err := attempt(); !errors.Is(err, flotilla.ErrCompacted) {
			t.Fatalf("the first attempt: %v", err)
		}
		// Another reader that comes and goes meanwhile does not end the hold.
		other := subscribeNow(t, c.at(1))
		c.write(1, 0)
		check(t, other.readThrough(c.written))
		other.stop()
		check(t, attempt())
		time.Sleep(6 * time.Minute)
		if err := attempt(); !errors.Is(err, flotilla.ErrCompacted) {
			t.Fatalf("the log is still held after five minutes: %v", err)
		}
	})
}

// troubledTally fails or hangs in Apply once trouble is set.
type troubledTally struct {
	tally
	trouble *func() error
}

func (m *troubledTally) Apply(batch []flotilla.Command) ([][]byte, error) {
	if *m.trouble != nil {
		if err := (*m.trouble)(); err != nil {
			return nil, err
		}
	}
	return m.tally.Apply(batch)
}

func TestFeedLeavesAReplicaThatStopsApplying(t *testing.T) {
	for name, trouble := range map[string]func(context.Context) error{
		"failed": func(context.Context) error { return errors.New("broken") },
		"full":   func(context.Context) error { return flotilla.ErrNoSpace },
		"stuck":  func(ctx context.Context) error { <-ctx.Done(); return nil },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var troubles [4]func() error
				c := &feedCluster{t: t, Cluster: clustertest.StartEach(t, 3, func(id flotilla.NodeID) flotilla.Config {
					cfg := feedConfig(3)
					cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine {
						return &troubledTally{trouble: &troubles[id]}
					}
					return cfg
				})}
				sick := c.followers()[0]
				ended := subscribeNow(t, c.at(sick)).inBackground(5)
				troubles[sick] = func() error { return trouble(t.Context()) }
				began := time.Now()
				c.write(5, 0)
				check(t, <-ended)
				if count, _ := countAt(t, c.at(sick)); count != 5 || time.Since(began) > 10*time.Second {
					t.Errorf("the state has %d commands after %v", count, time.Since(began))
				}
			})
		})
	}
}

func TestNamedGroupIsEnsuredBesideAReplicaThatStopsApplying(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var troubles [4]func() error
		c := clustertest.StartEach(t, 3, func(id flotilla.NodeID) flotilla.Config {
			cfg := feedConfig(3)
			cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return &troubledTally{trouble: &troubles[id]} }
			return cfg
		})
		g, err := c.Node(1).Admin().EnsureNamedGroup(t.Context(), "a", flotilla.GroupSpec{})
		check(t, err)
		leader := c.Leader(g.ID())
		sick := leader%3 + 1
		troubles[sick] = func() error { return flotilla.ErrNoSpace }
		_, err = c.Node(leader).Group(g.ID()).ProposeWait(t.Context(), nil)
		check(t, err)
		time.Sleep(5 * time.Second)
		_, err = c.Node(sick).Admin().EnsureNamedGroup(t.Context(), "a", flotilla.GroupSpec{})
		check(t, err)
	})
}

// keptTally is a Durable machine whose state outlasts its node.
type keptTally struct {
	tally
	applied flotilla.Index
}

func (m *keptTally) Apply(batch []flotilla.Command) ([][]byte, error) {
	m.applied = batch[len(batch)-1].Index
	return m.tally.Apply(batch)
}

func (m *keptTally) Applied() flotilla.Index { return m.applied }

func TestQueryAtOfADurableMachineAfterARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var machines [4]keptTally
		c := &feedCluster{t: t, Cluster: clustertest.StartEach(t, 3, func(id flotilla.NodeID) flotilla.Config {
			cfg := feedConfig(3)
			cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return &machines[id] }
			return cfg
		})}
		id := c.followers()[0]
		c.write(3, 0)
		_, before := countAt(t, c.at(id))
		c.Restart(id)
		c.WaitReady(id)
		s := subscribeNow(t, c.at(id))
		if s.cursor != before {
			t.Errorf("the cursor is %v after the restart, and was %v", s.cursor, before)
		}
		c.write(1, 0)
		check(t, s.readThrough(4))
	})
}

func TestQueryAtEndsWithItsContextOrItsNode(t *testing.T) {
	cfg := feedConfig(1)
	cfg.NewMachine = func(flotilla.GroupID) flotilla.StateMachine { return &contextTally{} }
	withFeed(t, 2, cfg, func(t *testing.T, c *feedCluster) {
		for _, id := range c.Running() {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			_, _, err := c.at(id).QueryAt(ctx, []byte("wait"))
			cancel()
			if flotilla.CodeOf(err) == 0 || !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("node %d: %v", id, err)
			}
			c.write(1, 0)
		}
		leader := c.Leader(1)
		g := c.at(leader)
		ended := make(chan error)
		go func() {
			_, _, err := g.QueryAt(t.Context(), []byte("wait"))
			ended <- err
		}()
		time.Sleep(time.Second)
		c.Stop(leader)
		if err := <-ended; flotilla.CodeOf(err) != flotilla.CodeStopped {
			t.Errorf("after the stop: %v", err)
		}
	})
}

func TestFeedNamesTheNodeThatNeedsAnUpgrade(t *testing.T) {
	simulated(t, 2, func(t *testing.T, c *testCluster) {
		c.change = func(cfg *flotilla.Config) { cfg.Replication = 1 }
		c.probes[1] = &probe.Node{TopLevel: level.Version10}
		c.openAll()
		id, err := c.hosts[2].Admin().CreateGroup(t.Context(), "", []flotilla.NodeID{1})
		check(t, err)
		g := c.hosts[2].Group(id)
		_, _, queryErr := g.QueryAt(t.Context(), nil)
		for _, err := range []error{queryErr, subscribe(t, g, 0, flotilla.Cursor{}).readThrough(1)} {
			isConflict := flotilla.CodeOf(err) == flotilla.CodeConflict
			if !isConflict || !strings.Contains(err.Error(), "node 1 must be upgraded") {
				t.Errorf("got %v", err)
			}
		}
	})
}

// A node waits for at most 1,024 groups at another, and polls the rest.
func TestFeedOfMoreGroupsThanLongPolls(t *testing.T) {
	cfg := flotilla.Config{Groups: 2200, Replication: 1, NewMachine: newTally}
	withFeed(t, 2, cfg, func(t *testing.T, c *feedCluster) {
		var groups []flotilla.GroupID
		ended := make(chan error, cfg.Groups)
		for _, id := range c.Node(1).Groups() {
			if _, here := c.Node(1).Replica(id); !here {
				groups = append(groups, id)
				s := subscribe(t, c.Node(1).Group(id), 0, flotilla.Cursor{})
				go func() { ended <- s.readThrough(1) }()
			}
		}
		if len(groups) <= 1024 {
			t.Fatalf("only %d groups are at the other node", len(groups))
		}
		time.Sleep(3 * time.Second)
		for _, id := range groups {
			c.Node(2).Group(id).ProposeAsync(t.Context(), numbered(1, 0))
		}
		for range groups {
			check(t, <-ended)
		}
	})
}
