//go:build manual

package storage

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"

	"flotilla/client"
	"flotilla/integration/etcd/rig"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// cluster gives keyspaces to one process of Kubernetes' tests. It has four nodes. The last is
// drained before the first test, so each keyspace has its replicas on the other three.
type cluster struct {
	*rig.Cluster
	admin   *client.Client
	drained *rig.Member
	// progress is the nodes' interval of progress notifications.
	progress string
	// doors are the nodes to which the tests connect. replicated says whether these have replicas.
	doors      []*rig.Member
	replicated bool
	// url is where a test asks for a keyspace.
	url string

	mu sync.Mutex
	// askers has, for each keyspace that was given out, the top-level test that asked for it.
	askers map[string]string
}

func startCluster(t *testing.T, progress string, replicated bool) *cluster {
	c := &cluster{progress: progress, replicated: replicated, askers: map[string]string{}}
	c.Cluster = rig.StartInTest(t, testenv.FastDir(), rig.Options{
		Server: rig.Flotilla,
		Nodes:  4,
		Flags:  []string{"--etcd-watch-progress-interval", progress},
	})
	c.drained = c.Members[3]
	c.doors = []*rig.Member{c.drained}
	if replicated {
		c.doors = c.Members[:3]
	}

	ctx, cancel := context.WithTimeout(t.Context(), rig.Timeout)
	defer cancel()
	source, err := pki.OpenClient(c.AdminCertificate(), "flotilla")
	must(t, err)
	c.admin, err = client.Dial(ctx, client.Config{
		Endpoints: c.Peers(),
		TLS:       source.DialNode(pki.ClientProtocol, wire.NoNode),
	})
	must(t, err)
	t.Cleanup(func() { _ = c.admin.Close() })
	must(t, c.admin.DrainNode(ctx, wire.NodeID(c.drained.ID)))
	must(t, rig.Eventually(ctx, c.checkDrained))

	server := httptest.NewServer(c)
	t.Cleanup(server.Close)
	c.url = server.URL
	return c
}

// checkDrained fails if the drained node says that it has more than its replica of group 0.
func (c *cluster) checkDrained(ctx context.Context) error {
	groups, err := c.drained.Metric(ctx, "flotilla_groups")
	if err == nil && groups != 1 {
		return fmt.Errorf("the drained node has %v replicas, want only that of group 0", groups)
	}
	return err
}

// environment tells testdata/testserver.go where to ask for keyspaces, and where to use them.
func (c *cluster) environment() []string {
	var endpoints []string
	for _, door := range c.doors {
		endpoints = append(endpoints, door.Addr)
	}
	return []string{"STORAGE_KEYSPACES=" + c.url, "STORAGE_ENDPOINTS=" + strings.Join(endpoints, ",")}
}

// ServeHTTP answers a test with the name of a new keyspace.
func (c *cluster) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if wanted := r.FormValue("progress"); wanted != "" && wanted != c.progress {
		refusal := fmt.Sprintf("the nodes report progress every %s, not %s", c.progress, wanted)
		http.Error(w, refusal, http.StatusConflict)
		return
	}

	test, _, _ := strings.Cut(r.FormValue("test"), "/")
	c.mu.Lock()
	name := fmt.Sprint("test-", len(c.askers)+1)
	c.askers[name] = test
	c.mu.Unlock()

	if err := c.create(r.Context(), name); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	_, _ = io.WriteString(w, name)
}

// create makes a keyspace, and waits until every door serves it.
func (c *cluster) create(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, rig.Timeout)
	defer cancel()
	if _, err := c.admin.CreateKeyspace(ctx, name); err != nil {
		return err
	}
	for _, door := range c.doors {
		if err := waitUntilServed(ctx, name, door); err != nil {
			return err
		}
	}
	return c.checkReplicas(ctx, name)
}

func waitUntilServed(ctx context.Context, keyspace string, node *rig.Member) error {
	kv, err := rig.Client(keyspace, node.Addr)
	if err != nil {
		return err
	}
	defer kv.Close()
	return rig.Eventually(ctx, func(ctx context.Context) error {
		_, err := kv.Get(ctx, "health")
		return err
	})
}

// checkReplicas fails unless all doors are members of the keyspace, or none, as the pass claims.
func (c *cluster) checkReplicas(ctx context.Context, keyspace string) error {
	_, group, err := c.admin.ShowKeyspace(ctx, keyspace)
	if err != nil {
		return err
	}
	holders := slices.Concat(group.Voters, group.Learners)
	if len(holders) != 3 {
		return fmt.Errorf("keyspace %s has replicas on the nodes %v, want three", keyspace, holders)
	}
	for _, door := range c.doors {
		if slices.Contains(holders, wire.NodeID(door.ID)) != c.replicated {
			return fmt.Errorf("keyspace %s has replicas on %v, and is used at node %d", keyspace, holders, door.ID)
		}
	}
	return nil
}

// usage says how much of a run has reached the cluster. Many of Kubernetes' tests need no server.
type usage struct {
	tests     int // top-level tests that asked for a keyspace
	keyspaces int
	written   int // keyspaces whose revision has risen
}

// audit counts what the tests have used, and checks that no replica has come or gone meanwhile.
func (c *cluster) audit(t *testing.T) usage {
	ctx, cancel := context.WithTimeout(t.Context(), rig.Timeout)
	defer cancel()
	must(t, c.checkDrained(ctx))
	all, err := c.admin.Keyspaces(ctx)
	must(t, err)

	c.mu.Lock()
	defer c.mu.Unlock()
	var used usage
	tests := map[string]bool{}
	for _, k := range all {
		test, given := c.askers[k.Name]
		if !given {
			continue
		}
		must(t, c.checkReplicas(ctx, k.Name))
		tests[test] = true
		used.keyspaces++
		if k.Revision > 1 {
			used.written++
		}
	}
	used.tests = len(tests)
	return used
}
