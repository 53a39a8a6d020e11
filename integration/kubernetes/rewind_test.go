//go:build manual

package kubernetes

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/api/errors"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"

	"flotilla/integration/internal/testbed"
)

// TestRewind follows "Undo a mistake" in docs/kubernetes.md. The API server keeps running, with its
// watch cache.
func TestRewind(t *testing.T) {
	ctx, c := t.Context(), startFlotilla(t)
	ran := func(_ string, err error) {
		t.Helper()
		must(t, err)
	}
	ran(c.Admin(ctx, "keyspace", "create", "prod"))
	ran(c.Admin(
		ctx,
		"backup",
		"configure",
		"--to",
		filepath.Join(testbed.TempDir(t, "", "flotilla-kubernetes-"), "bucket"),
	))
	p := startPlane(t, keyspaceFlags(t, c, "prod")...)
	must(t, p.fill(ctx, "shop", "shop", 0, 50))
	want, _ := p.list(t, 0)
	testbed.Sleep(ctx, time.Minute)

	// No controller runs here, so the test empties and finalizes the namespace in its place.
	must(t, p.Namespaces().Delete(ctx, "shop", meta.DeleteOptions{}))
	must(t, p.ConfigMaps("shop").DeleteCollection(ctx, meta.DeleteOptions{}, meta.ListOptions{}))
	namespace, err := p.Namespaces().Get(ctx, "shop", meta.GetOptions{})
	must(t, err)
	namespace.Spec.Finalizers = nil
	_, err = p.Namespaces().Finalize(ctx, namespace, meta.UpdateOptions{})
	must(t, err)
	left, version := p.list(t, 0)
	if _, err := p.Namespaces().Get(ctx, "shop", meta.GetOptions{}); len(left) > 0 || !errors.IsNotFound(err) {
		t.Fatalf("after the mistake: %d objects, and the namespace gives %v", len(left), err)
	}

	watching := make(chan error, 1)
	go func() { watching <- p.expect(ctx, "shop", version, []string{"no event"}) }()

	timed(t, "from the command until a list from the cache has the objects", func() {
		ran(c.Admin(ctx, "keyspace", "restore", "prod", "--at", "1 minute ago", "--yes"))
		eventually(t, func(ctx context.Context) error {
			cached, err := p.ConfigMaps("shop").List(ctx, meta.ListOptions{ResourceVersion: "0"})
			if err == nil && len(cached.Items) != len(want) {
				err = fmt.Errorf("the cache has %d objects", len(cached.Items))
			}
			return err
		})
	})
	if err := <-watching; !errors.IsResourceExpired(err) {
		t.Errorf("a watch from before is not told to list again: %v", err)
	}

	got, version := p.list(t, 0)
	if _, err := p.Namespaces().Get(ctx, "shop", meta.GetOptions{}); err != nil || !slices.Equal(got, want) {
		t.Fatalf("after the restore: %d of %d objects, and the namespace gives %v", len(got), len(want), err)
	}
	must(t, p.fill(ctx, "shop", "after", 0, 3))
	must(t, p.expect(ctx, "after", version, additions(3)))
}

// TestUndo brings back the config maps of one namespace, while those of another move on.
func TestUndo(t *testing.T) {
	const objects = 9 // with one digit, the order of the keys is that of the numbers
	ctx, c := t.Context(), startFlotilla(t)
	ran := func(_ string, err error) {
		t.Helper()
		must(t, err)
	}
	ran(c.Admin(ctx, "keyspace", "create", "prod"))
	ran(c.Admin(ctx, "backup", "configure", "--to", filepath.Join(testbed.TempDir(t, "", "flotilla-kubernetes-"), "bucket")))
	p := startPlane(t, keyspaceFlags(t, c, "prod")...)
	eventually(t, func(ctx context.Context) error {
		_, err := c.Admin(ctx, "backup", "list", "prod")
		return err
	})
	must(t, p.fill(ctx, "shop", "shop", 0, objects))
	before := time.Now().Truncate(time.Millisecond)
	testbed.Sleep(ctx, time.Second)

	must(t, p.ConfigMaps("shop").DeleteCollection(ctx, meta.DeleteOptions{}, meta.ListOptions{}))
	must(t, p.fill(ctx, "other", "other", 0, 3))
	left, version := p.list(t, 0)
	if len(left) != 3 {
		t.Fatalf("after the mistake: %q", left)
	}
	watching := make(chan error, 1)
	go func() { watching <- p.expect(ctx, "shop", version, additions(objects)) }()

	ran(c.Admin(ctx, "keyspace", "undo", "prod", "/registry/configmaps/shop/", "--prefix", "--yes",
		"--at", before.Format(time.RFC3339Nano), "--etcd-endpoints", strings.Join(c.Endpoints(), ",")))
	must(t, <-watching)
	if got, _ := p.list(t, 0); len(got) != objects+len(left) {
		t.Errorf("after the undo: %q", got)
	}
}
