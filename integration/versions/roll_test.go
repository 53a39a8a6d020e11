//go:build e2e && upgrade

package versions_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// writers send "inc" to every node, and count the results.
type writers struct {
	stop func()

	mu sync.Mutex
	// bySteps counts the acknowledged commands by what they have added. unknown counts those whose
	// outcome is not known.
	bySteps map[int]int
	unknown int
}

func startWriters(c *processes) *writers {
	ctx, cancel := context.WithCancel(c.t.Context())
	var running sync.WaitGroup
	w := &writers{bySteps: map[int]int{}, stop: func() {
		cancel()
		running.Wait()
	}}
	// The client of node 2 goes on sending the old bytes for ever.
	for id, path := range map[int]string{1: "x/do?inc", 2: "x/raw?inc", 3: "x/do?inc"} {
		running.Go(func() {
			for testbed.Sleep(ctx, 20*time.Millisecond) {
				w.note(c.ask(id, path))
			}
		})
	}
	c.t.Cleanup(w.stop)
	return w
}

func (w *writers) note(status int, body string, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if step, bad := strconv.Atoi(body); status == http.StatusOK && bad == nil {
		w.bySteps[step]++
	} else if status != http.StatusConflict && !errors.Is(err, syscall.ECONNREFUSED) {
		w.unknown++
	}
}

// awaitMore waits until n further commands have added step.
func (w *writers) awaitMore(c *processes, n, step int) {
	c.t.Helper()
	count := func() int {
		w.mu.Lock()
		defer w.mu.Unlock()
		return w.bySteps[step]
	}
	want := count() + n
	c.until(func() error {
		if got := count(); got < want {
			return fmt.Errorf("%d commands have added %d, want %d", got, step, want)
		}
		return nil
	})
}

// saveAround saves the cluster, and calls between once the archive has its first catalog.
func (c *processes) saveAround(name string, between func()) (path string) {
	c.t.Helper()
	ca, err := pki.LoadCA(filepath.Join(c.dir, "ca"))
	check(c.t, err)
	bundle, err := ca.IssueClient("flotilla", time.Hour)
	check(c.t, err)
	credentials, err := bundle.Credentials()
	check(c.t, err)
	ctx := testenv.Context(c.t, patience)
	admin, err := client.Dial(ctx, client.Config{
		Endpoints: []string{fmt.Sprint("127.0.0.1:", c.port+1)},
		TLS:       pki.NewSource(credentials).DialNode(protocol.ALPN, wire.NoNode),
	})
	check(c.t, err)
	defer admin.Close()
	path = filepath.Join(c.dir, name)
	saveAround(c.t, admin, path, between)
	return path
}

func TestProcessesRollFromAReleaseToVersion2(t *testing.T) {
	released := program{buildReleased(t, "program"), 1}
	current := buildCurrent(t, "program")
	for name, flags := range map[string][]string{"in memory": nil, "on disk": {"-disk"}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			rollToVersion2(t, flags, released, program{current, 1}, program{current, 2})
		})
	}
}

// rollToVersion2 upgrades a cluster from released to next. old is a program with today's flotilla
// and the old machine.
func rollToVersion2(t *testing.T, flags []string, released, old, next program) {
	dir := testbed.TempDir(t, "", "versions")
	c := newProcesses(t, dir, flags...)
	c.found(released, released, released)
	w := startWriters(c)
	w.awaitMore(c, 100, 1)

	// A new command is refused on each route that has an upgraded node.
	const tooNew = "needs machine version 2"
	c.roll(1, next)
	for _, route := range []struct{ from, leader int }{{1, 1}, {2, 1}, {1, 2}} {
		c.await(route.leader, "x/lead")
		c.wantRefusal(route.from, "x/raw?2:dec", tooNew)
	}
	c.wantRefusal(1, "x/finalize", "upgrade or remove nodes 2, 3")

	// Every node can go back, after the next program has written snapshots and files.
	c.roll(2, next)
	c.roll(3, next)
	w.awaitMore(c, 200, 1)
	c.await(1, "x/backup?before")
	for _, p := range []program{released, next} {
		for id := 1; id <= 3; id++ {
			c.roll(id, p)
		}
		w.awaitMore(c, 20, 1)
	}

	spanning := c.saveAround("spanning", func() {
		c.await(1, "x/finalize")
		w.awaitMore(c, 20, 10)
	})
	w.note(http.StatusOK, c.await(2, "x/do?dec"), nil)
	w.awaitMore(c, 100, 10)
	w.stop()
	state := wantSameState(c, w)

	// The old programs are refused, at their own directory and as new nodes.
	const tooOld, newerFormat = "this program is too old for the cluster", "newer"
	c.stop(3)
	c.wantEnd(3, old, tooOld)
	c.wantEnd(3, released, newerFormat)
	c.start(3, next)
	c.awaitAnswer(3, "x/get", http.StatusOK, state)
	c.wantEnd(4, old, "run the newer program")
	c.wantEnd(4, released, "run the newer program")

	restored := newProcesses(t, dir, append(flags, "-restore="+spanning)...)
	restored.wantEnd(1, released, newerFormat)
	restored.wantEnd(1, old, tooOld)
	restored.start(1, next)
	if step := restored.await(1, "x/raw?inc"); step != "10" {
		t.Errorf("the cluster from the spanning backup adds %s", step)
	}
	earlier := newProcesses(t, dir, append(flags, "-restore="+filepath.Join(dir, "before"))...)
	earlier.start(1, released)
	if step := earlier.await(1, "x/raw?inc"); step != "1" {
		t.Errorf("the cluster from the earlier backup adds %s", step)
	}
}

// wantSameState checks that all replicas have switched at one index, and hold the sum of the
// results. It returns their answer to a query.
func wantSameState(c *processes, w *writers) string {
	c.t.Helper()
	state := c.await(1, "x/get")
	for id := 2; id <= 3; id++ {
		if other := c.await(id, "x/get"); other != state {
			c.t.Errorf("node %d has %q, and node 1 has %q", id, other, state)
		}
	}

	var value, switched int
	_, err := fmt.Sscan(state, &value, &switched)
	check(c.t, err)
	for step, n := range w.bySteps {
		value -= step * n
	}
	// Outcomes can be unknown only while nodes restart, when a command still adds 1.
	if switched == 0 || value < 0 || value > w.unknown {
		c.t.Errorf("the state is %q after the results %v, and %d unknown ones", state, w.bySteps, w.unknown)
	}
	c.t.Logf("state %q, results %v, unknown %d", state, w.bySteps, w.unknown)
	return state
}

// A program that declares no version gets no protection. But the nodes whose only group has stopped
// must not say that they are ready.
func TestUndeclaredCommandMakesOldFollowersUnready(t *testing.T) {
	bin := buildCurrent(t, "program")
	c := newProcesses(t, testbed.TempDir(t, "", "versions"), "-undeclared")
	c.found(program{bin, 2}, program{bin, 1}, program{bin, 1})
	c.await(1, "x/lead")
	c.await(1, "x/raw?2:dec")
	for id := 2; id <= 3; id++ {
		c.awaitAnswer(id, "readyz?verbose", http.StatusServiceUnavailable, "no group works")
	}
	c.awaitAnswer(1, "readyz?whole", http.StatusServiceUnavailable, "")

	for id := 2; id <= 3; id++ {
		c.stop(id)
		c.start(id, program{bin, 2})
	}
	c.await(1, "readyz?whole")
	c.awaitAnswer(3, "x/get", http.StatusOK, "-1 ")
}
