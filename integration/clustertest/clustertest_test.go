package clustertest_test

import (
	"io"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/integration/clustertest"
	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
)

var must = testenv.Must

// text is a machine whose state is all its commands in a row.
type text struct{ content string }

func (m *text) Apply(batch []flotilla.Command) ([][]byte, error) {
	for _, c := range batch {
		m.content += string(c.Data)
	}
	return make([][]byte, len(batch)), nil
}

func (m *text) Query([]byte) ([]byte, error) { return []byte(m.content), nil }

func (m *text) Freeze() (flotilla.Frozen, error) {
	return frozenText{strings.NewReader(m.content)}, nil
}

func (m *text) Restore(_ flotilla.Index, state io.Reader) error {
	content, err := io.ReadAll(state)
	m.content = string(content)
	return err
}

type frozenText struct{ io.WriterTo }

func (frozenText) Close() error { return nil }

func start(t *testing.T) *clustertest.Cluster {
	return clustertest.Start(t, 3, flotilla.Config{
		NewMachine: func(flotilla.GroupID) flotilla.StateMachine { return new(text) },
	})
}

func write(t *testing.T, c *clustertest.Cluster, command string) {
	t.Helper()
	_, err := c.Node(c.Leader(1)).Group(1).ProposeWait(t.Context(), []byte(command))
	must(t, err)
}

func expect(t *testing.T, c *clustertest.Cluster, want string) {
	t.Helper()
	for _, id := range c.Running() {
		got, err := c.Node(id).Group(1).QueryWait(t.Context(), nil)
		if err != nil || string(got) != want {
			t.Fatalf("node %d reads %q, %v; want %q", id, got, err, want)
		}
	}
}

// inBothClusters runs f on a cluster whose nodes are founders, and on a restored one, whose nodes
// can only join. Group 1 has the state "a".
func inBothClusters(t *testing.T, f func(*testing.T, *clustertest.Cluster)) {
	for _, origin := range []string{"founded", "restored"} {
		t.Run(origin, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := start(t)
				write(t, c, "a")
				if origin == "restored" {
					c.Restore(c.Backup())
				}
				f(t, c)
			})
		})
	}
}

func TestWipedNodeComesBack(t *testing.T) {
	inBothClusters(t, func(t *testing.T, c *clustertest.Cluster) {
		c.Wipe(2)
		if _, err := os.Stat(c.Dir(2)); !os.IsNotExist(err) {
			t.Fatalf("the directory of a wiped node: %v", err)
		}
		write(t, c, "b")
		c.Restart(2)
		c.WaitReady(2)
		c.Kill(1) // the next write needs node 2
		write(t, c, "c")
		expect(t, c, "abc")
	})
}

func TestWipedMajorityWaitsUntilItIsGivenUp(t *testing.T) {
	inBothClusters(t, func(t *testing.T, c *clustertest.Cluster) {
		c.Wipe(2)
		c.Wipe(3)
		c.Restart(2)
		c.Restart(3)
		c.Restart(3) // a node that waits can be stopped
		poll.Every(100*time.Millisecond).For(time.Minute).Until(t, "two nodes wait", func() bool {
			return len(c.Node(1).Health().Waiting) >= 2
		})
		if got := c.Node(1).Health().Waiting; !slices.Equal(got, []flotilla.NodeID{2, 3}) {
			t.Fatalf("the nodes %v wait, want 2 and 3", got)
		}

		must(t, c.Node(1).GiveUpDisks(t.Context(), 2, 3))
		c.Node(2)
		c.Node(3)
		if got := c.Running(); len(got) != 3 {
			t.Errorf("the nodes %v run, want all three", got)
		}
		c.Leader(0)
	})
}

func TestEndsWhileAWipedNodeWaits(t *testing.T) {
	inBothClusters(t, func(t *testing.T, c *clustertest.Cluster) {
		c.Kill(1)
		c.Kill(2)
		c.Wipe(3)
		began := time.Now()
		c.Restart(3)
		if took := time.Since(began); took > 10*time.Second {
			t.Errorf("Restart has blocked for %v", took)
		}
	})
}

func TestRestoreReplacesTheCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := start(t)
		write(t, c, "a")
		older := c.Backup()
		c.Join()
		write(t, c, "b")
		newer := c.Backup()
		write(t, c, "c")
		c.Stop(2)
		c.Partition(3)

		c.Restore(newer)
		expect(t, c, "ab")
		c.Restore(older)
		write(t, c, "d")
		c.Restart(1)
		c.Join()
		expect(t, c, "ad")
		if got := c.Running(); len(got) != 5 {
			t.Errorf("the nodes %v run, want five", got)
		}
	})
}
