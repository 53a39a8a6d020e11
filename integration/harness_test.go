package integration

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"flotilla/client"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

func TestMain(m *testing.M) {
	testenv.Overlap(6)
	m.Run()
}

var must = testenv.Must

// bounded returns a context that ends a wait which hangs.
func bounded(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	t.Cleanup(cancel)
	return ctx
}

// testCluster is a cluster that ends with its test. If the test fails, the nodes' data and logs
// are kept.
type testCluster struct{ *Cluster }

// prepareCluster prepares n nodes and starts none. Without -timing it makes the test parallel.
func prepareCluster(t *testing.T, n int, serveFlags ...string) *testCluster {
	t.Helper()
	if !*timing {
		t.Parallel()
	}
	return newTestCluster(t, "", n, serveFlags...)
}

// newTestCluster is NewCluster for a cluster that ends with its test.
func newTestCluster(t *testing.T, certDir string, n int, serveFlags ...string) *testCluster {
	t.Helper()
	c, err := NewCluster(testbed.TempDir(t, testenv.FastDir(), "flotilla-integration-"), certDir, n, serveFlags...)
	if err != nil {
		t.Fatalf("prepare %d nodes: %v", n, err)
	}
	t.Cleanup(func() {
		c.Kill()
		if err := c.Close(); err != nil {
			t.Errorf("end the cluster: %v", err)
		}
	})
	return &testCluster{c}
}

func startCluster(t *testing.T, serveFlags ...string) *testCluster {
	t.Helper()
	c := prepareCluster(t, 3, serveFlags...)
	c.startAll(t)
	return c
}

// startOne bootstraps a cluster of one node, which others join; n are prepared.
func startOne(t *testing.T, n int) *testCluster {
	t.Helper()
	c := prepareCluster(t, n)
	c.nodes[0].SetOrigin(testbed.Bootstrap)
	for _, joiner := range c.nodes[1:] {
		joiner.SetOrigin(testbed.Join)
	}
	c.startNode(t, 1)
	return c
}

// startNode starts one node and waits until it serves.
func (c *testCluster) startNode(t *testing.T, id int) {
	t.Helper()
	must(t, c.Start(id))
	c.waitReady(t, id)
}

// startAll starts the nodes that do not run, and waits until all serve.
func (c *testCluster) startAll(t *testing.T) {
	t.Helper()
	for _, n := range c.nodes {
		if !n.Started() {
			must(t, c.Start(n.ID))
		}
	}
	for _, n := range c.nodes {
		c.waitReady(t, n.ID)
	}
}

func (c *testCluster) waitReady(t *testing.T, id int) {
	t.Helper()
	if err := c.nodes[id-1].WaitReady(bounded(t)); err != nil {
		t.Fatalf("node %d: %v", id, err)
	}
}

// eventually polls check until it returns nil, at most for as long as a cluster may take to
// recover. Most checks fetch a status, and on a busy machine 50 of those a second would slow down
// what they wait for.
func (c *testCluster) eventually(t *testing.T, what string, check func() error) {
	t.Helper()
	c.poll(t, what, max(20*time.Millisecond, 2*pace()), check)
}

// poll is eventually with a given interval.
func (c *testCluster) poll(t *testing.T, what string, interval time.Duration, check func() error) {
	t.Helper()
	err := poll.Every(interval).For(waitTimeout).Retry(t.Context(), func(context.Context) error { return check() })
	if err != nil {
		t.Fatalf("%s: not within %v: %v", what, waitTimeout, err)
	}
}

// awaitWrites waits until a running load has n more writes acknowledged.
func (c *testCluster) awaitWrites(t *testing.T, writes *WriteLoad, n int) {
	t.Helper()
	before, _, _ := writes.Counts()
	c.eventually(t, "load under way", func() error {
		if now, _, _ := writes.Counts(); now < before+n {
			return fmt.Errorf("%d of %d writes acknowledged", now-before, n)
		}
		return nil
	})
}

// leaderOf waits until all nodes agree on a group's leader, and returns it.
func (c *testCluster) leaderOf(t *testing.T, group uint64) int {
	t.Helper()
	var agreed int
	c.eventually(t, "all nodes agree on a leader", func() error {
		agreed = 0
		for id := 1; id <= c.Size(); id++ {
			leader, _, err := c.Leader(id, group)
			switch {
			case err != nil:
				return err
			case leader == 0, agreed != 0 && leader != agreed:
				return errors.New("no leader, or not the same")
			}
			agreed = leader
		}
		return nil
	})
	return agreed
}

// stores dials one client per node; they are closed with the test.
func (c *testCluster) stores(t *testing.T) []Store { return c.storesWithout(t, 0) }

// storesWithout is stores for all nodes but one.
func (c *testCluster) storesWithout(t *testing.T, except int) []Store {
	t.Helper()
	var list []Store
	for i, endpoint := range c.Endpoints() {
		if i+1 != except {
			list = append(list, c.dial(t, endpoint))
		}
	}
	return list
}

// dialAll returns a client that knows every address, of running nodes or not.
func (c *testCluster) dialAll(t *testing.T) Store { return c.dial(t, c.Endpoints()...) }

func (c *testCluster) dial(t *testing.T, endpoints ...string) Store {
	t.Helper()
	source, err := pki.OpenClient(c.AdminCertificate(), "flotilla")
	if err != nil {
		t.Fatalf("client certificate: %v", err)
	}

	conf := source.DialNode(pki.ClientProtocol, wire.NoNode)
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	cl, err := client.Dial(ctx, client.Config{Endpoints: endpoints, TLS: conf})
	if err != nil {
		t.Fatalf("dial %v: %v", endpoints, err)
	}

	t.Cleanup(func() {
		if err := cl.Close(); err != nil {
			t.Errorf("close the client of %v: %v", endpoints, err)
		}
	})
	return kvStore{cl}
}

// probeKey finds a key of a group by writing.
func (c *testCluster) probeKey(t *testing.T, s Store, group uint64, prefix string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	for i := range 1000 {
		key := fmt.Sprintf("%s-%d", prefix, i)
		r, err := s.(kvStore).c.Put(ctx, []byte(key), nil)
		if err != nil {
			t.Fatalf("write %s: %v", key, err)
		}
		if uint64(r.Group) == group {
			return key
		}
	}
	t.Fatalf("no key of group %d found: is it routed to at all?", group)
	return ""
}

// firstWrite writes key until that is acknowledged, and returns how long it took.
func (c *testCluster) firstWrite(t *testing.T, s Store, key string) time.Duration {
	t.Helper()
	began := time.Now()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	if _, err := s.Put(ctx, key, []byte("after the fault"), nil); err != nil {
		t.Fatalf("no write of %s within %v: %v", key, waitTimeout, err)
	}
	return time.Since(began)
}

// mebibyte returns the key and the value of large value number i. Random bytes keep the backup from
// shrinking it.
func mebibyte(i int) (key, value []byte) {
	value = make([]byte, 1<<20)
	// it never fails
	_, _ = rand.NewChaCha8([32]byte{byte(i), byte(i >> 8), byte(i >> 16)}).Read(value)
	return fmt.Append(nil, "app/large/", i), value
}

// kvStore is a client as a Store.
type kvStore struct{ c *client.Client }

func (s kvStore) Put(ctx context.Context, key string, value []byte, expect *uint64) (uint64, error) {
	var r client.Result
	var err error
	if expect == nil {
		r, err = s.c.Put(ctx, []byte(key), value)
	} else {
		r, err = s.c.PutIf(ctx, []byte(key), value, client.Revision(*expect))
	}
	if errors.Is(err, client.ErrPrecondition) {
		return 0, ErrPrecondition
	}
	return uint64(r.Revision), err
}

func (s kvStore) Get(ctx context.Context, key string) ([]byte, uint64, bool, error) {
	item, err := s.c.Get(ctx, []byte(key))
	if errors.Is(err, client.ErrNotFound) {
		return nil, 0, false, nil
	}
	return item.Value, uint64(item.Revision), err == nil, err
}

func (s kvStore) GetStale(ctx context.Context, key string) ([]byte, uint64, bool, error) {
	item, err := s.c.GetStale(ctx, []byte(key))
	if errors.Is(err, client.ErrNotFound) {
		return nil, 0, false, nil
	}
	return item.Value, uint64(item.Revision), err == nil, err
}
