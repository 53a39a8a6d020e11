package link_test

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/quictransport/pki"
	"flotilla/server/etcd/etcdtest"
	"flotilla/server/link"
)

// sitesOfTenants returns two clusters. At a, the key "k" of each keyspace has the keyspace's name.
func sitesOfTenants(t *testing.T) (a, b *testCluster) {
	a = newTestClusterOf(t, etcdtest.Simulate(t, etcdtest.Options{TLS: true}), 0)
	b = &testCluster{Cluster: a.OtherSite(etcdtest.Options{TLS: true}), t: t}
	a.put("k", "default")
	for _, name := range []string{"prod", "shop"} {
		a.Create(name)
		a.ok(a.client(1, name).Put(t.Context(), &pb.PutRequest{Key: []byte("k"), Value: []byte(name)}))
	}
	return a, b
}

// wantCopyOf follows a source as name, and requires the data of the keyspace original.
func (w *testCluster) wantCopyOf(original, name string, o link.Options) {
	w.t.Helper()
	w.ok(w.links().Follow(w.t.Context(), name, o))
	r, err := w.client(1, name).Range(w.t.Context(), &pb.RangeRequest{Key: []byte("k"), Serializable: true})
	if err != nil || r.Count != 1 || string(r.Kvs[0].Value) != original {
		w.t.Fatalf("%s has %v, want the data of %s: %v", name, r.GetKvs(), original, err)
	}
}

func TestFollowTakesTheNamesakeOrRefuses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := sitesOfTenants(t)
		unnamed := link.Options{Endpoints: []string{a.URL(1)}, Credentials: a.StandbyCredentials()}
		b.wantCopyOf("prod", "prod", unnamed)
		b.wantCopyOf("prod", "prod", unnamed)
		anew := unnamed
		anew.Anew = true
		b.wantCopyOf("prod", "prod", anew)

		_, err := b.links().Follow(t.Context(), "blog", unnamed)
		b.wantErrorWith("--from "+a.URL(1)+"/keyspace/NAME", err)
		if _, exists := b.running().Host.View().Keyspace("blog"); exists {
			t.Error("the refusal has left a keyspace")
		}

		// The way back takes the namesake too.
		id, _ := b.running().Host.View().Keyspace("prod")
		result, err := b.links().Switch(t.Context(), id, despiteWriters)
		b.ok(result, err)
		b.ok(nil, result.Refusal())
		a.wantCopyOf("prod", "prod", link.Options{Endpoints: []string{b.URL(1)}, Credentials: b.StandbyCredentials()})

		a.ok(nil, a.Client().DeleteKeyspace(t.Context(), "default"))
		b.wantCopyOf("shop", "shop", unnamed)
	})
}

func TestFollowTakesTheKeyspaceThatIsNamed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := sitesOfTenants(t)
		urls := []string{a.URL(1)}
		byCertificate := t.TempDir()
		ofDefault := pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: "default"}
		bundle, err := a.CA.IssueClientWithRights("test", ofDefault, time.Hour)
		a.ok(bundle, err)
		a.ok(nil, bundle.WriteDir(byCertificate))
		b.wantCopyOf("default", "prod", link.Options{Endpoints: urls, Credentials: byCertificate})

		byHost := t.TempDir()
		bundle, err = a.CA.IssueClientWithRights("test", pki.AllRights(), time.Hour)
		a.ok(bundle, err)
		a.ok(nil, bundle.WriteDir(byHost))
		a.ok(nil, os.WriteFile(filepath.Join(byHost, "server-name"), []byte("default."+etcdtest.Domain), 0o600))
		b.wantCopyOf("default", "shop", link.Options{Endpoints: urls, Credentials: byHost})

		// A link keeps its source, also if its new settings name no keyspace.
		unnamed := link.Options{Endpoints: urls, Credentials: a.StandbyCredentials()}
		b.wantCopyOf("default", "prod", unnamed)
		b.wantCopyOf("default", "prod", unnamed)
		unnamed.Anew = true
		b.wantCopyOf("default", "prod", unnamed)

		ctx := t.Context()
		a.ok(a.source.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "root", Password: "secret"}))
		a.ok(a.source.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}))
		a.ok(a.source.AuthEnable(ctx, &pb.AuthEnableRequest{}))
		byLogin := t.TempDir()
		a.ok(nil, bundle.WriteDir(byLogin))
		a.ok(nil, os.WriteFile(filepath.Join(byLogin, "user"), []byte("root@default:secret"), 0o600))
		b.wantCopyOf("default", "blog", link.Options{Endpoints: urls, Credentials: byLogin})
	})
}
