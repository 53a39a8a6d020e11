package library_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/integration/clustertest"
)

// tally counts its commands. In these tests, command n begins with the number n.
type tally struct{ count atomic.Uint64 }

func (m *tally) Apply(batch []flotilla.Command) ([][]byte, error) {
	m.count.Add(uint64(len(batch)))
	return nil, nil
}

func (m *tally) Query([]byte) ([]byte, error) {
	return binary.BigEndian.AppendUint64(nil, m.count.Load()), nil
}

func (m *tally) Freeze() (flotilla.Frozen, error) {
	state, err := m.Query(nil)
	return frozenCounter{bytes.NewReader(state)}, err
}

func (m *tally) Restore(_ flotilla.Index, state io.Reader) error {
	b, err := io.ReadAll(state)
	if err == nil {
		m.count.Store(binary.BigEndian.Uint64(b))
	}
	return err
}

// concurrentTally answers slowly, so that commands would be applied meanwhile if they could.
type concurrentTally struct{ tally }

func (m *concurrentTally) Query([]byte) ([]byte, error) {
	return nil, errors.New("Query was called instead of QueryConcurrent")
}

func (m *concurrentTally) QueryConcurrent([]byte) ([]byte, error) {
	time.Sleep(10 * time.Millisecond)
	defer time.Sleep(10 * time.Millisecond)
	return m.tally.Query(nil)
}

// contextTally answers a request that is not empty only with the end of its context.
type contextTally struct{ concurrentTally }

func (m *contextTally) QueryContext(ctx context.Context, request []byte) ([]byte, error) {
	if len(request) > 0 {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return m.QueryConcurrent(nil)
}

func newTally(flotilla.GroupID) flotilla.StateMachine { return &tally{} }

// feedCluster has one data group, whose log is compacted after a few large commands.
type feedCluster struct {
	*clustertest.Cluster
	t       *testing.T
	written uint64
}

const compactedAfterBytes = 64 << 10

func feedConfig(replicas int) flotilla.Config {
	return flotilla.Config{
		Groups:            1,
		Replication:       replicas,
		NewMachine:        newTally,
		SnapshotThreshold: compactedAfterBytes,
	}
}

// withFeed runs f on fake time.
func withFeed(t *testing.T, nodes int, cfg flotilla.Config, f func(t *testing.T, c *feedCluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := &feedCluster{Cluster: clustertest.Start(t, nodes, cfg), t: t}
		c.Leader(1)
		f(t, c)
	})
}

func (c *feedCluster) at(id flotilla.NodeID) *flotilla.Group { return c.Node(id).Group(1) }

// away returns a node without a replica.
func (c *feedCluster) away() flotilla.NodeID {
	ids := c.Running()
	return ids[slices.IndexFunc(ids, func(id flotilla.NodeID) bool {
		_, here := c.Node(id).Replica(1)
		return !here
	})]
}

// followers returns the voters that do not lead.
func (c *feedCluster) followers() []flotilla.NodeID {
	leader := c.Leader(1)
	s, _ := c.Node(leader).Replica(1)
	return slices.DeleteFunc(slices.Clone(s.Voters), func(id flotilla.NodeID) bool { return id == leader })
}

func numbered(n uint64, size int) []byte {
	command := make([]byte, max(size, 8))
	binary.BigEndian.PutUint64(command, n)
	return command
}

// write proposes the next n commands, of size bytes each.
func (c *feedCluster) write(n, size int) {
	c.t.Helper()
	g := c.at(c.Leader(1))
	for range n {
		c.written++
		_, err := g.ProposeWait(c.t.Context(), numbered(c.written, size))
		check(c.t, err)
	}
}

// flood writes so much that each log drops all earlier entries, unless a reader holds them.
func (c *feedCluster) flood() {
	c.t.Helper()
	for range 4 {
		c.write(10, compactedAfterBytes/4)
		time.Sleep(time.Second)
	}
}

func (c *feedCluster) hasEntriesAfter(id flotilla.NodeID, after flotilla.Cursor) bool {
	c.t.Helper()
	_, _, err := c.at(id).Commands(after.Index(), after.Index()+1, 1)
	if !errors.Is(err, flotilla.ErrCompacted) {
		check(c.t, err)
	}
	return err == nil
}

// countAt returns the group's state and its cursor.
func countAt(t *testing.T, g *flotilla.Group) (uint64, flotilla.Cursor) {
	t.Helper()
	answer, cursor, err := g.QueryAt(t.Context(), nil)
	check(t, err)
	return binary.BigEndian.Uint64(answer), cursor
}

// subscriber reads a feed only when the test asks it to, and checks the numbers of the commands.
type subscriber struct {
	t      *testing.T
	next   func() (flotilla.Change, error, bool)
	stop   func()
	seen   uint64
	cursor flotilla.Cursor
}

func subscribe(t *testing.T, g *flotilla.Group, seen uint64, after flotilla.Cursor) *subscriber {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	s := &subscriber{t: t, seen: seen, cursor: after}
	s.next, s.stop = iter.Pull2(g.Changes(ctx, after))
	t.Cleanup(cancel)
	t.Cleanup(s.stop)
	return s
}

// subscribeNow follows the recipe of the manual.
func subscribeNow(t *testing.T, g *flotilla.Group) *subscriber {
	t.Helper()
	count, cursor := countAt(t, g)
	return subscribe(t, g, count, cursor)
}

// readThrough reads up to command n, or to the first error.
func (s *subscriber) readThrough(n uint64) error {
	for s.seen < n {
		change, err, ok := s.next()
		if err != nil {
			return err
		}
		if !ok || len(change.Commands) == 0 {
			return fmt.Errorf("neither commands nor an error after command %d", s.seen)
		}
		for _, command := range change.Commands {
			s.seen++
			if got := binary.BigEndian.Uint64(command.Data); got != s.seen {
				return fmt.Errorf("got command %d, want %d", got, s.seen)
			}
		}
		s.cursor = change.Cursor
	}
	return nil
}

// inBackground is readThrough in another goroutine. It returns once that is blocked.
func (s *subscriber) inBackground(n uint64) <-chan error {
	ended := make(chan error, 1)
	go func() { ended <- s.readThrough(n) }()
	time.Sleep(time.Second)
	return ended
}

// clusterOf returns the last field in the text of a cursor, which names its cluster.
func clusterOf(cursor flotilla.Cursor) string { return strings.Split(cursor.String(), ".")[3] }

func parseCursor(t *testing.T, format string, args ...any) (cursor flotilla.Cursor) {
	t.Helper()
	check(t, cursor.UnmarshalText(fmt.Appendf(nil, format, args...)))
	return cursor
}

func TestStateAndFeedGiveEachCommandOnce(t *testing.T) {
	for name, machine := range map[string]func(flotilla.GroupID) flotilla.StateMachine{
		"plain":      newTally,
		"concurrent": func(flotilla.GroupID) flotilla.StateMachine { return &concurrentTally{} },
		"context":    func(flotilla.GroupID) flotilla.StateMachine { return &contextTally{} },
	} {
		t.Run(name, func(t *testing.T) {
			cfg := flotilla.Config{Groups: 1, NewMachine: machine}
			withFeed(t, 4, cfg, func(t *testing.T, c *feedCluster) {
				const commands = 300
				leader := c.at(c.Leader(1))
				var writer sync.WaitGroup
				defer writer.Wait()
				writer.Go(func() {
					for n := uint64(1); n <= commands; n++ {
						leader.ProposeAsync(t.Context(), numbered(n, 0))
						if n%3 == 0 { // so that entries have several commands
							time.Sleep(3 * time.Millisecond)
						}
					}
				})
				subscribers := []*subscriber{subscribe(t, c.at(c.away()), 0, flotilla.Cursor{})}
				for range 2 {
					for _, id := range c.Running() {
						subscribers = append(subscribers, subscribeNow(t, c.at(id)))
					}
				}
				for _, s := range subscribers {
					check(t, s.readThrough(commands))
				}
			})
		})
	}
}

func TestFeedGoesOnThroughFailuresAndMoves(t *testing.T) {
	withFeed(t, 4, feedConfig(3), func(t *testing.T, c *feedCluster) {
		away, mover := c.away(), c.followers()[0]
		remote, local := subscribeNow(t, c.at(away)), subscribeNow(t, c.at(mover))
		writeAfter := func(trouble func()) {
			t.Helper()
			remoteEnded, localEnded := remote.inBackground(c.written+5), local.inBackground(c.written+5)
			trouble()
			c.write(5, 0)
			check(t, <-remoteEnded)
			check(t, <-localEnded)
		}
		for _, id := range c.Running() {
			if id != away && id != mover {
				writeAfter(func() { c.Kill(id) })
				c.Restart(id)
				c.WaitReady(id)
			}
		}

		voters := slices.DeleteFunc(c.Running(), func(id flotilla.NodeID) bool { return id == mover })
		writeAfter(func() {
			check(t, c.Node(away).Admin().DrainNode(t.Context(), mover))
			for here := true; here; time.Sleep(time.Second) {
				_, here = c.Node(mover).Replica(1)
			}
		})

		_, cursor := countAt(t, c.at(mover))
		for _, id := range voters {
			c.Restart(id)
		}
		c.write(1, 0)
		check(t, subscribe(t, c.at(away), c.written-1, parseCursor(t, "%v", cursor)).readThrough(c.written))
	})
}

func TestReaderHoldsOnlyTheLocalLogUntilItEnds(t *testing.T) {
	withFeed(t, 4, feedConfig(3), func(t *testing.T, c *feedCluster) {
		holder, other := c.followers()[0], c.followers()[1]
		local, remote := subscribeNow(t, c.at(holder)), subscribeNow(t, c.at(c.away()))
		c.write(1, 0)
		check(t, local.readThrough(1))
		check(t, remote.readThrough(1))
		start := local.cursor
		c.flood()
		for _, id := range []flotilla.NodeID{holder, other, c.Leader(1)} {
			if got := c.hasEntriesAfter(id, start); got != (id == holder) {
				t.Fatalf("node %d has the entries: %v; the reader is at node %d", id, got, holder)
			}
		}
		check(t, remote.readThrough(c.written))

		// The only replica that has the entries is out of reach for a while.
		c.Partition(holder)
		late := subscribe(t, c.at(other), 1, start)
		ended := late.inBackground(c.written)
		time.Sleep(2 * time.Second)
		c.Heal()
		check(t, <-ended)
		late.stop()

		// A longer absence does not stop the reader, which is told to load the state instead.
		c.Partition(holder)
		if err := subscribe(t, c.at(other), 1, start).readThrough(c.written); !errors.Is(err, flotilla.ErrCompacted) {
			t.Errorf("while the only replica with the entries stays away: %v, want ErrCompacted", err)
		}
		c.Heal()

		check(t, local.readThrough(c.written))
		local.stop()
		time.Sleep(6 * time.Minute) // until the hold for the late reader has ended
		end := local.cursor
		c.flood()
		for _, id := range c.Running() {
			err := subscribe(t, c.at(id), 0, end).readThrough(1)
			if !errors.Is(err, flotilla.ErrCompacted) {
				t.Errorf("node %d: %v, want ErrCompacted", id, err)
			}
		}
	})
}

func TestCursorFromALostHistoryIsCompacted(t *testing.T) {
	withFeed(t, 4, feedConfig(3), func(t *testing.T, c *feedCluster) {
		c.write(5, 0)
		_, end := countAt(t, c.at(1))
		term := c.at(c.Leader(1)).Term()
		for _, lost := range []flotilla.Cursor{
			parseCursor(t, "1.%d.%d.%s", end.Index()+1, term, clusterOf(end)),
			parseCursor(t, "1.%d.%d.%s", end.Index(), term+1, clusterOf(end)),
			parseCursor(t, "1.%d.%d.%s", end.Index()-2, term+1, clusterOf(end)),
		} {
			for _, id := range c.Running() {
				began := time.Now()
				err := subscribe(t, c.at(id), 0, lost).readThrough(1)
				if !errors.Is(err, flotilla.ErrCompacted) || time.Since(began) > time.Second {
					t.Errorf("cursor %v at node %d: %v after %v", lost, id, err, time.Since(began))
				}
			}
		}

		// A cursor that is only ahead of a replica is not lost.
		behind := c.followers()[0]
		c.Partition(behind)
		c.write(5, 0)
		count, ahead := countAt(t, c.at(c.Leader(1)))
		ended := subscribe(t, c.at(behind), count, ahead).inBackground(count + 1)
		time.Sleep(10 * time.Second)
		c.Heal()
		c.write(1, 0)
		check(t, <-ended)
	})
}

// All nodes lose their disks and their notes of membership, so the new cluster has the same id.
func TestCursorDoesNotFitAClusterThatIsFoundedAnew(t *testing.T) {
	withFeed(t, 1, feedConfig(1), func(t *testing.T, c *feedCluster) {
		c.write(2, 0)
		_, old := countAt(t, c.at(1))
		c.Wipe(1)
		check(t, os.Remove(filepath.Join(c.Dir(1), "..", "ca", "member-1")))
		c.Restart(1)
		c.written = 0
		c.write(5, 0)
		if err := subscribe(t, c.at(1), 2, old).readThrough(5); !errors.Is(err, flotilla.ErrCompacted) {
			t.Errorf("the old cluster's cursor gives %v, want ErrCompacted", err)
		}
	})
}

func TestFeedOfAnIdleImportedGroup(t *testing.T) {
	withFeed(t, 2, feedConfig(1), func(t *testing.T, c *feedCluster) {
		c.write(3, 0)
		var export bytes.Buffer
		header, err := c.at(c.Leader(1)).Export(t.Context(), &export)
		check(t, err)
		id, err := c.Node(1).Admin().ImportGroup(t.Context(), "", &export)
		check(t, err)

		_, foreign := countAt(t, c.at(1))
		var subscribers []*subscriber
		for _, node := range c.Running() {
			g := c.Node(node).Group(id)
			subscribers = append(subscribers, subscribeNow(t, g))
			otherBase := parseCursor(t, "%d.%d.%d.%s", id, header.Index, header.Term+7, clusterOf(foreign))
			for _, cursor := range []flotilla.Cursor{{}, otherBase} {
				if err := subscribe(t, g, 0, cursor).readThrough(1); !errors.Is(err, flotilla.ErrCompacted) {
					t.Errorf("cursor %v: %v, want ErrCompacted", cursor, err)
				}
			}
			err := subscribe(t, g, 0, foreign).readThrough(1)
			if flotilla.CodeOf(err) != flotilla.CodeBadRequest || !errors.Is(err, flotilla.ErrCompacted) {
				t.Errorf("the cursor of another group: %v", err)
			}
		}
		_, err = c.Node(1).Group(id).ProposeWait(t.Context(), numbered(4, 0))
		check(t, err)
		for _, s := range subscribers {
			check(t, s.readThrough(4))
		}
	})
}

func TestFeedSaysWhyItEnds(t *testing.T) {
	withFeed(t, 2, feedConfig(1), func(t *testing.T, c *feedCluster) {
		expect := func(what string, err error, code flotilla.Code) {
			t.Helper()
			if flotilla.CodeOf(err) != code {
				t.Errorf("%s: %v, want %v", what, err, code)
			}
		}
		id, err := c.Node(1).Admin().CreateGroup(t.Context(), "", nil)
		check(t, err)
		var deleted, stopped []<-chan error
		for _, node := range c.Running() {
			h := c.Node(node)
			deleted = append(deleted, subscribeNow(t, h.Group(id)).inBackground(1))
			stopped = append(stopped, subscribeNow(t, h.Group(1)).inBackground(1))
			for group, code := range map[flotilla.GroupID]flotilla.Code{
				0:  flotilla.CodeBadRequest,
				99: flotilla.CodeUnknownGroup,
			} {
				expect("Changes", subscribe(t, h.Group(group), 0, flotilla.Cursor{}).readThrough(1), code)
				_, _, err := h.Group(group).QueryAt(t.Context(), nil)
				expect("QueryAt", err, code)
			}

			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			var errs []error
			for _, err := range h.Group(1).Changes(ctx, flotilla.Cursor{}) {
				errs = append(errs, err)
			}
			cancel()
			if len(errs) != 1 || !errors.Is(errs[0], context.DeadlineExceeded) {
				t.Errorf("after the end of the context: %v", errs)
			}
		}

		check(t, c.Node(1).Admin().DeleteGroup(t.Context(), id))
		for _, ended := range deleted {
			expect("after the deletion", <-ended, flotilla.CodeUnknownGroup)
		}
		c.Stop(1)
		c.Kill(2)
		for _, ended := range stopped {
			expect("after the stop", <-ended, flotilla.CodeStopped)
		}
	})
}

func TestCursorRefusesMalformedText(t *testing.T) {
	for _, text := range []string{"0.0.0.0", "1.2.3.4", "7.9223372036854775807.1.1"} {
		if got := parseCursor(t, "%s", text).String(); got != text {
			t.Errorf("%q comes back as %q", text, got)
		}
	}
	for _, text := range []string{
		"", "1", "1.2.3", "1.2.3.", "1.2.3.4.5", "1.2.3.4 ", "+1.2.3.4", "1.02.3.4", "1.-2.3.4", "a.b.c.d", "...",
		"1.0.0.0", "0.2.3.4", "1.2.0.4", "1.0.3.4", "1.2.3.0", "1.9223372036854775808.3.4", "1.99999999999999999999.3.4",
	} {
		cursor := parseCursor(t, "4.5.6.7")
		if err := cursor.UnmarshalText([]byte(text)); err == nil || cursor.String() != "4.5.6.7" {
			t.Errorf("%q gives %v and the error %v", text, cursor, err)
		}
	}
}
