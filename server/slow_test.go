//go:build integration

package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

// TestOneViewFromAnyNode follows five nodes, none of which holds every group, from their founding
// to the loss of the quorum.
func TestOneViewFromAnyNode(t *testing.T) {
	f := newRealCluster(t, 1, 2, 3, 4, 5)
	f.start(Config{}, 1, 2, 3, 4)
	f.await(1, protocol.Unavailable, "the first start waits for node 5")
	if said := fmt.Sprint(f.status(1, "").Findings); strings.Contains(said, "upgrade") {
		t.Errorf("a new cluster speaks of an upgrade: %s", said)
	}

	f.start(Config{}, 5)
	f.await(1, protocol.Healthy)
	// a starved machine may wake a group by itself, so one quiet round is enough
	until(t, func() string {
		host := f.Nodes[1].host
		before, awake := host.Stats().Engine.Wakes, len(host.AwakeReplicas())
		if awake > 1 {
			return "data groups are awake"
		}
		f.awaitSameStatus()
		return cmp.Diff(before, host.Stats().Engine.Wakes)
	})
	f.degrade()
	f.await(5, protocol.Degraded, "the certificate of node 2 expires",
		"node 2 is out of service", "checksum mismatch", "too few working replicas")
	st := f.status(5, "?groups=1")
	if len(st.Groups) != 1 || st.Groups[0].State == protocol.GroupOK || st.Summary.Groups != 7 {
		t.Errorf("the worst of %d groups: %+v", st.Summary.Groups, st.Groups)
	}

	outsider := newRealCluster(t).Credentials(5, 90*day)
	orFatal(t, f.Nodes[5].host.TLS().Swap(outsider))
	f.await(1, protocol.Degraded, "new connections to node 5 fail")
	for id := range wire.NodeID(3) {
		f.Kill(3 + id)
	}
	f.await(1, protocol.Unavailable, "no contact with nodes 3, 4, 5",
		"no leader in groups 0,", "node 2 is out of service")
}

// TestExportMemory: neither side holds the snapshot.
func TestExportMemory(t *testing.T) {
	c := newCluster(t, newBackend(1), 1, defaultLimits())
	file, _ := snapshotOf(t, 1, 64<<20)
	c.setExport(func(_ context.Context, _ wire.GroupID, w io.Writer) error {
		_, err := w.Write(file)
		return err
	})
	cl := c.dial(t)
	var before, peak runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	err := cl.Export(t.Context(), 1, func(r io.Reader) error {
		buf := make([]byte, 4<<20)
		for {
			_, err := io.ReadFull(r, buf)
			var now runtime.MemStats
			runtime.GC()
			runtime.ReadMemStats(&now)
			if now.HeapAlloc > peak.HeapAlloc {
				peak = now
			}
			if err != nil {
				return nil
			}
		}
	})
	check(t, err)
	if grown := int64(peak.HeapAlloc) - int64(before.HeapAlloc); grown > 32<<20 {
		t.Errorf("%d bytes of heap for a snapshot of %d", grown, len(file))
	}
}

// TestForeignNodeAmongEndpoints: an endpoint of another cluster does not keep a client from waiting
// for those that are down, and from finding them as they come up. If none comes up, the client
// returns that endpoint's refusal.
func TestForeignNodeAmongEndpoints(t *testing.T) {
	c := newCluster(t, newBackend(1), 1, defaultLimits())
	other := newCluster(t, newBackend(1), 1, defaultLimits())
	addr := c.nodes[0].addr
	c.nodes[0].stop()
	cfg := client.Config{TLS: clientTLS(t, c.ca, "test"), Endpoints: []string{addr, other.nodes[0].addr}}
	short, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	_, err := client.Dial(short, cfg)
	if err == nil || short.Err() == nil || !errors.Is(err, client.ErrAuth) {
		t.Errorf("gave up although one endpoint has not answered, or said nothing of the one that refused: %v", err)
	}
	c.start(t, 1, addr, defaultLimits())
	cl, err := client.Dial(t.Context(), cfg)
	check(t, err)
	testenv.NoError(t, cl.Close())
}

func TestAMissingNodeIsNamedAndTakesNoTraffic(t *testing.T) {
	t.Parallel()
	f := newRealCluster(t, 1, 2, 3)
	f.start(Config{}, 1, 2, 3)
	f.await(1, protocol.Healthy)
	admin := f.certClient(1, time.Hour)
	eventuallyEquals := func(path, want string) {
		until(t, func() string {
			if got := admin.get(path); !strings.Contains(got, want) {
				return path + " says " + got
			}
			return ""
		})
	}
	eventuallyEquals("/readyz?whole", "200 ok")
	eventuallyEquals("/readyz?whole=others", "200 ok")
	f.Kill(3)
	eventuallyEquals("/readyz?whole&verbose", "[-] whole: no contact with node 3")
	eventuallyEquals("/readyz?whole=others", "503")
	eventuallyEquals("/readyz", "200 ok")
	wantText(t, admin.get("/readyz?whole"), "503 not whole")
	until(t, func() string {
		r := must[ops.Confirmation](t)(ops.Confirm.Call(t.Context(), admin, ops.None{}))
		if len(r.Unconfirmed) != 1 || r.Unconfirmed[0] != 3 {
			return "node 3 is not the one that is unconfirmed"
		}
		return ""
	})
}

// TestClientFollowsMovedGroups: all groups move, again and again, to nodes that the client was
// never told of, and those that had them leave. Its callers see no error, each write happens once,
// each read sees the write before it. Its one endpoint is cut off and names nodes that are gone.
func TestClientFollowsMovedGroups(t *testing.T) {
	b := newBackend(3)
	b.strict = true
	c := newCluster(t, b, 3, defaultLimits())
	c.nodes[0].staleRoutes.Store(c.nodes[0].Routes())
	b.mu.version++ // it has missed a change already
	cl := c.dial(t, c.nodes[0])
	var stop atomic.Bool
	var writes atomic.Uint64
	var wg sync.WaitGroup
	for w := range 8 {
		wg.Go(func() {
			for !stop.Load() && !t.Failed() {
				putAndGet(t, cl, key(w))
				writes.Add(1)
			}
		})
	}

	more := func() {
		for target := writes.Load() + 100; writes.Load() < target && !t.Failed(); {
			wait(t, time.Millisecond)
		}
	}
	for round := range 4 {
		more()
		c.replace(t, round, more)
	}

	more()
	stop.Store(true)
	wg.Wait()
	applied := uint64(b.stats(t, 1).Revision + b.stats(t, 2).Revision + b.stats(t, 3).Revision)
	if applied != writes.Load() {
		t.Errorf("%d writes were applied %d times", writes.Load(), applied)
	}
}
