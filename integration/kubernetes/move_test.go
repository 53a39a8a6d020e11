//go:build manual

package kubernetes

import (
	"path/filepath"
	"slices"
	"testing"

	meta "k8s.io/apimachinery/pkg/apis/meta/v1"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
)

// TestMove follows docs/migrate-offline.md from etcd to a keyspace and back. Objects keep their
// versions, a watch from before the first move gets every event, and a lease still expires. The
// watch cache is off, because it knows no version from before its start.
func TestMove(t *testing.T) {
	const batch = 200
	ctx, dir := t.Context(), testbed.TempDir(t, "", "flotilla-kubernetes-")
	ran := func(_ string, err error) {
		t.Helper()
		must(t, err)
	}
	var objects []string
	var first string
	serve := func(storage ...string) *plane {
		p := startPlane(t, append(storage, "--watch-cache=false", "--event-ttl=60s")...)
		found, version := p.list(t, 0)
		if !slices.Equal(found, objects) {
			t.Fatalf("the objects have changed: %d before the move, %d after it", len(objects), len(found))
		}
		if first == "" {
			first = version
		}
		must(t, p.fill(ctx, "mover", "moving", len(objects), batch))
		must(t, p.expect(ctx, "moving", first, additions(len(objects)+batch)))
		objects, _ = p.list(t, 0)
		return p
	}
	stop := func(p *plane) {
		_, err := p.process.Stop(ctx)
		must(t, err)
	}

	source, fleet := startEtcd(t), startFlotilla(t)
	p := serve("--etcd-servers=http://" + source.Members[0].Addr)
	p.createEvent(t)
	stop(p)
	in := filepath.Join(dir, "in.db")
	out := filepath.Join(dir, "out.db")
	restored := filepath.Join(dir, "restored")
	timed(t, "save and import", func() {
		ran(rig.Etcdctl.Run(ctx, "--endpoints", source.Members[0].Addr, "snapshot", "save", in))
		ran(fleet.Admin(ctx, "keyspace", "import", "prod", in))
	})
	must(t, source.Close())
	stop(serve(keyspaceFlags(t, fleet, "prod")...))

	timed(t, "export and restore", func() {
		ran(fleet.Admin(ctx, "keyspace", "export", "prod", out))
		ran(rig.Etcdutl.Run(ctx, "snapshot", "status", out))
		ran(rig.Etcdutl.Run(ctx, "snapshot", "restore", out, "--data-dir", restored))
	})
	p = serve("--etcd-servers=http://" + startEtcd(t, "--data-dir", restored).Members[0].Addr)
	ran(fleet.Admin(ctx, "keyspace", "delete", "prod", "--yes"))
	_, err := p.Events("default").Get(ctx, "brief", meta.GetOptions{})
	must(t, err)
	p.awaitEventExpired(t)
}
