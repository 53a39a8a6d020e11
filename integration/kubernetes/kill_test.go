//go:build manual

package kubernetes

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"k8s.io/apimachinery/pkg/api/errors"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
)

const (
	namespaces          = 50
	objectsPerNamespace = 100
	watchesPerNamespace = 4
)

// Two API servers create objects of the same names on two keyspaces, while the nodes are killed in
// turn. The one without a watch cache passes each list and watch on to its keyspace.
func TestTwoControlPlanes(t *testing.T) {
	c := startFlotilla(t)
	planes := map[string]*plane{}
	for name, cache := range map[string]string{"cached": "true", "uncached": "false"} {
		_, err := c.Admin(t.Context(), "keyspace", "create", name)
		must(t, err)
		flags := append(
			keyspaceFlags(t, c, name),
			"--watch-cache="+cache,
			"--etcd-compaction-interval=30s",
			"--event-ttl=5s",
		)
		timed(t, name+" is ready", func() { planes[name] = startPlane(t, flags...) })
	}

	killInTurn(t, c)
	for name, p := range planes {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, first := p.list(t, 0)
			timed(t, "writes and watches", func() { p.checkWatches(t, name, first) })
			p.checkLists(t, name)
			p.createEvent(t)
			timed(t, "an event of 5 s expires", func() { p.awaitEventExpired(t) })
			p.awaitCompacted(t, first)
			p.checkLists(t, name)
		})
	}
}

// killInTurn kills a node every ten seconds and starts it three seconds later, until the test ends.
func killInTurn(t *testing.T, c *rig.Cluster) {
	var killer errgroup.Group
	kills := 0
	killer.Go(func() error {
		for wait := time.Second; testbed.Sleep(t.Context(), wait); wait = 7 * time.Second {
			m := c.Members[kills%len(c.Members)]
			if err := m.Kill(); err != nil {
				return err
			}
			kills++
			testbed.Sleep(t.Context(), 3*time.Second)
			if err := m.Start(); err != nil {
				return err
			}
		}
		return nil
	})
	t.Cleanup(func() {
		must(t, killer.Wait())
		t.Log(kills, "kills")
	})
}

// checkWatches fills the namespaces, and patches and deletes one more object in each. Every watch
// must see just that.
func (p *plane) checkWatches(t *testing.T, owner, from string) {
	g, ctx := errgroup.WithContext(t.Context())
	events := append(additions(objectsPerNamespace+1), "MODIFIED 0", "DELETED 0")
	for range watchesPerNamespace {
		inNamespaces(g, func(namespace string) error { return p.expect(ctx, namespace, from, events) })
	}

	inNamespaces(g, func(namespace string) error {
		if err := p.fill(ctx, owner, namespace, 0, objectsPerNamespace+1); err != nil {
			return err
		}
		return rig.Eventually(ctx, func(ctx context.Context) error {
			_, err := p.ConfigMaps(namespace).Patch(
				ctx,
				"0",
				types.MergePatchType,
				[]byte(`{"data":{"text":"y"}}`),
				meta.PatchOptions{},
			)
			if err == nil {
				err = p.ConfigMaps(namespace).Delete(ctx, "0", meta.DeleteOptions{})
			}
			if errors.IsNotFound(err) { // an earlier try has deleted it
				return nil
			}
			return err
		})
	})
	must(t, g.Wait())
}

// checkLists demands that each way of listing gives all objects of this owner, and no others.
func (p *plane) checkLists(t *testing.T, owner string) {
	var whole, paged, streamed []string
	timed(t, "list", func() { whole, _ = p.list(t, 0) })
	timed(t, "list in pages of 500", func() { paged, _ = p.list(t, 500) })
	timed(t, "list as a stream", func() { streamed = p.stream(t) })
	if len(whole) != namespaces*objectsPerNamespace || !slices.Equal(whole, paged) || !slices.Equal(whole, streamed) {
		t.Fatalf("the lists differ or are short: %d objects, %d in pages, %d streamed",
			len(whole), len(paged), len(streamed))
	}
	for _, object := range whole {
		if !strings.HasPrefix(object, owner+" ") {
			t.Fatal("an object of another keyspace:", object)
		}
	}
}

func (p *plane) awaitCompacted(t *testing.T, version string) {
	eventually(t, func(ctx context.Context) error {
		_, err := p.Events("default").List(ctx, meta.ListOptions{
			ResourceVersion:      version,
			ResourceVersionMatch: meta.ResourceVersionMatchExact,
		})
		if !errors.IsResourceExpired(err) {
			return fmt.Errorf("version %s is not compacted: %v", version, err)
		}
		return nil
	})
}
