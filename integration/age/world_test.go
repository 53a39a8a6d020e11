//go:build integration && long

package age

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io/fs"
	"log/slog"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/host/steward"
	"flotilla/internal/testutil/admintest"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/server/backup"
	"flotilla/server/etcd/etcdtest"
)

const (
	// validity outlasts the test, so that no certificate is refused for its age.
	validity = 24 * time.Hour
	// Each tenant that stays writes in one of writeEvery waves. With short logs and little memory,
	// its log and the garbage in its file reach their full size in the first half.
	memory            = 256 << 20
	writeEvery        = 10
	valueBytes        = 2 << 10
	snapshotThreshold = 8 << 10
	// One tenant of each wave comes through the etcd port, with a certificate. The test keeps that
	// of each keepEvery-th wave.
	keepEvery = 20
)

// world is a cluster with a backup, and its tenants.
type world struct {
	t        *testing.T
	c        *etcdtest.Cluster
	bucket   string
	warnings *warnings
	staying  []string
	// present are the tenants of the last wave. came counts all but those that stay.
	present []string
	came    int
	// certificates are those of some past tenants, by name.
	certificates map[string]*tls.Config
}

// warnings is the log of the nodes. It takes only warnings and errors, which fail the test while
// nothing is wrong.
type warnings struct {
	t    *testing.T
	fail atomic.Bool
}

func (w *warnings) Write(line []byte) (int, error) {
	if w.fail.Load() {
		w.t.Errorf("%s", line)
	}
	return len(line), nil
}

func newWorld(t *testing.T) *world {
	w := &world{
		t:            t,
		bucket:       filepath.Join(t.TempDir(), "bucket"),
		warnings:     &warnings{t: t},
		certificates: map[string]*tls.Config{},
	}
	w.c = etcdtest.Simulate(
		t,
		etcdtest.Options{Nodes: nodes, TLS: true, Validity: validity, Memory: memory, Host: func(cfg *flotilla.Config) {
			cfg.Heartbeat = 500 * time.Millisecond
			cfg.ElectionTimeout = 3 * time.Second
			cfg.SnapshotThreshold = snapshotThreshold
			cfg.Logger = slog.New(slog.NewTextHandler(w.warnings, &slog.HandlerOptions{
				Level: slog.LevelWarn,
			})).With("node", cfg.NodeID)
		}},
	)
	for i := range stayers {
		w.staying = append(w.staying, fmt.Sprint("stays-", i))
	}

	w.each(w.staying, createKeyspace)
	must(t, w.host().Admin().Set(t.Context(), "compaction", "1"))
	native := w.c.Client()
	must(t, native.ConfigureBackup(t.Context(), catalog.Backup{To: w.bucket, KeepSeconds: int64(keep.Seconds())}))
	must(t, native.Close())
	return w
}

func tenantName(i int) string { return fmt.Sprintf("tenant-%05d", i) }

// host returns a node that never stops.
func (w *world) host() *flotilla.Host { return w.c.Node(1).Host }

// stopNode kills the last node, and waits until the others have elected new leaders.
func (w *world) stopNode() {
	w.c.Kill(nodes)
	// many election timeouts, so that no request of the next wave goes to a dead leader
	time.Sleep(3 * waveTime)
}

func (w *world) startNode() {
	w.c.Restart(nodes)
	must(w.t, w.c.Node(nodes).Host.WaitReady(testenv.Context(w.t, time.Minute)))
}

// each calls do for all names at once, at the running nodes in turn.
func (w *world) each(names []string, do func(context.Context, *etcdtest.Node, string) error) {
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	defer cancel()
	var calls sync.WaitGroup
	running := w.c.Running()
	for i, name := range names {
		n := w.c.Node(running[(w.came+i)%len(running)])
		calls.Go(func() {
			if err := do(ctx, n, name); err != nil {
				w.t.Errorf("%s at node %d: %v", name, n.Host.NodeID(), err)
			}
		})
	}
	calls.Wait()
	if w.t.Failed() {
		w.t.FailNow()
	}
}

func createKeyspace(ctx context.Context, n *etcdtest.Node, name string) error {
	_, err := n.Host.Admin().CreateKeyspace(ctx, name)
	return err
}

func (w *world) create(count int) {
	w.present = nil
	for range count {
		w.present, w.came = append(w.present, tenantName(w.came)), w.came+1
	}
	w.each(w.present, createKeyspace)
}

// write has the new tenants write, and some of those that stay.
func (w *world) write(wave int) {
	put := func(bytes int) func(context.Context, *etcdtest.Node, string) error {
		return func(ctx context.Context, n *etcdtest.Node, name string) error {
			g, err := n.Host.Keyspace(ctx, name)
			if err == nil {
				value := make([]byte, bytes)
				rand.Read(value)
				request := mvccwire.AppendBytes(
					mvccwire.AppendBytes(nil, etcdfield.PutRequestKey, []byte("key")),
					etcdfield.PutRequestValue,
					value,
				)
				_, err = n.Keyspaces.Propose(ctx, g, mvccwire.Request(mvccwire.OpPut, request))
			}
			return err
		}
	}
	w.each(w.present, put(100))
	w.each(w.staying[wave%writeEvery*stayers/writeEvery:][:stayers/writeEvery], put(valueBytes))

	name, running := w.present[0], w.c.Running()
	certificate := w.issue(name)
	must(w.t, w.putWith(certificate, running[wave%len(running)], name))
	if wave%keepEvery == 0 {
		w.certificates[name] = certificate
	}
}

func (w *world) delete(names []string) {
	w.each(names, func(ctx context.Context, n *etcdtest.Node, name string) error {
		return admintest.Of(n.Host).DeleteKeyspaceAndRevoke(ctx, name, steward.Gently)
	})
}

// issue returns a new certificate for a keyspace.
func (w *world) issue(name string) *tls.Config {
	bundle, err := w.c.CA.IssueClientWithRights("test", pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: name}, validity)
	must(w.t, err)
	loaded, err := bundle.Credentials()
	must(w.t, err)
	return &tls.Config{RootCAs: w.roots(), Certificates: []tls.Certificate{loaded.Certificate}}
}

func (w *world) roots() *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AddCert(w.c.CA.Certificate)
	return pool
}

// putWith writes a key through the etcd port. Cluster.Dial would keep the connection until the
// test ends.
func (w *world) putWith(certificate *tls.Config, node flotilla.NodeID, name string) error {
	conn, err := grpc.NewClient(
		"passthrough:///"+w.c.Node(node).Addr,
		grpc.WithTransportCredentials(credentials.NewTLS(certificate)),
		grpc.WithAuthority(name+"."+etcdtest.Domain),
		grpc.WithNoProxy(),
		grpc.WithContextDialer(w.c.DialTCP),
	)
	must(w.t, err)
	defer conn.Close()
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	defer cancel()
	_, err = etcdserverpb.NewKVClient(conn).Put(ctx, &etcdserverpb.PutRequest{Key: []byte("etcd"), Value: []byte(name)})
	return err
}

// wantNoTraces requires that no node has a replica or a file of a past tenant, not even the one
// that has missed deletions.
func (w *world) wantNoTraces() {
	time.Sleep(waveTime) // nodes remove a deleted keyspace's replica and file in the background
	for _, id := range w.c.Running() {
		n := w.c.Node(id)
		view := n.Host.View()
		names, replicas := len(view.Keyspaces()), len(n.Host.Replicas())
		if names != stayers+1 || replicas != names+2 {
			w.t.Errorf("node %d knows %d keyspaces and has %d replicas, want those that stay, default, group 0 and that of kv",
				id, names, replicas)
		}
		w.walk(n.Dir, func(path string, _ fs.FileInfo) {
			number, _, _ := strings.Cut(filepath.Base(path), ".")
			if group, err := strconv.ParseUint(number, 10, 63); err == nil {
				if g, _ := view.FindGroup(flotilla.GroupID(group)); g.Deleted {
					w.t.Errorf("node %d still has %s", id, path)
				}
			}
		})
	}
}

// wantRestorable requires that the retention has left a tenant that stays, and one that has just
// gone, with its terms.
func (w *world) wantRestorable() {
	r, err := backup.Open(w.t.Context(), backup.Source{
		URL:     w.bucket,
		TempDir: w.t.TempDir(),
	})
	must(w.t, err)
	defer r.Close()
	lately := w.came - 1 - w.came/waves*int(keep/waveTime*3/4)
	for _, name := range []string{w.staying[0], tenantName(lately)} {
		state, err := r.Restore(w.t.Context(), name, backup.Moment{})
		must(w.t, err)
		_, err = r.Terms(w.t.Context(), name, state.Group)
		if err != nil || state.Revision <= backup.EmptyRevision {
			w.t.Errorf("the backup has %s at revision %d: %v", name, state.Revision, err)
		}
		state.Close()
	}
}

// wantPastTenantsRefused gives some names to new tenants, and tries the certificates of the old
// ones at every node.
func (w *world) wantPastTenantsRefused() {
	for _, id := range w.c.Running() {
		for i := range w.came {
			if !isRevoked(w.c.Node(id).Host.View(), tenantName(i)) {
				w.t.Fatalf("node %d has forgotten that %s is revoked", id, tenantName(i))
			}
		}
	}
	for name, old := range w.certificates {
		w.c.Create(name)
		w.wantOnly(name, w.issue(name), old)
	}
}

// wantRevocable requires that the turnover has left room for a leaked certificate.
func (w *world) wantRevocable() {
	name := w.staying[0]
	leaked := w.issue(name)
	must(w.t, w.putWith(leaked, 1, name))
	must(w.t, admintest.Of(w.host()).Revoke(w.t.Context(), certauth.RevocationOf(leaked.Certificates[0].Leaf)))
	time.Sleep(time.Second) // the other nodes apply the revocation after the call has returned
	w.wantOnly(name, w.issue(name), leaked)
}

func (w *world) wantOnly(name string, valid, revoked *tls.Config) {
	for _, id := range w.c.Running() {
		must(w.t, w.putWith(valid, id, name))
		if w.putWith(revoked, id, name) == nil {
			w.t.Errorf("node %d lets a revoked certificate into %s", id, name)
		}
	}
}
