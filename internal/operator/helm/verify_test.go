package helm

import (
	"bytes"
	"context"
	"testing"
	"time"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
	"flotilla/server/etcd/etcdtest"
)

// useRealNode has the jobs work on a real cluster of one node, and returns the client of another
// administrator.
func (w *testEnv) useRealNode() *client.Client {
	cluster := etcdtest.Start(w.T, etcdtest.Options{TLS: true, Complete: true})
	endpoints := []string{cluster.Node(1).Host.View().Topology.Nodes[0].Addr}
	ca, err := inDirectory(nil, cluster.CA.WriteDir)
	w.must(err)
	w.must(w.API.Apply(w.Context(), secretKind, "f-ca", nil, map[string]any{"data": ca}))
	w.Cluster, w.Dial = "test", func(ctx context.Context, c client.Config) (Nodes, error) {
		c.Endpoints = endpoints
		return client.Dial(ctx, c)
	}
	bundle, err := cluster.CA.IssueClient("test", time.Hour)
	w.must(err)
	credentials, err := bundle.Credentials()
	w.must(err)
	admin, err := client.Dial(w.Context(), client.Config{
		Endpoints: endpoints,
		TLS:       pki.NewSource(credentials).DialNode(pki.ClientProtocol, wire.NoNode),
	})
	w.must(err)
	w.Cleanup(func() { _ = admin.Close() })
	return admin
}

func TestRevokedCertificatesAreReplaced(t *testing.T) {
	w := newTestEnv(t)
	admin := w.useRealNode()
	w.Keyspaces = []string{"a"}
	w.upgrade(1)
	replaces := func(secret string, job func(context.Context) error) {
		t.Helper()
		before := w.secret(secret)[certKey]
		w.must(job(t.Context()))
		if bytes.Equal(before, w.secret(secret)[certKey]) {
			t.Fatalf("%s keeps its revoked certificate", secret)
		}
		w.must(w.Finish(t.Context()))
	}
	prepare := func(ctx context.Context) error { return w.Prepare(ctx, 1) }
	for _, job := range []func(context.Context) error{prepare, w.RenewDue} {
		for _, secret := range []string{"f-admin", "f-metrics", "f-keyspace-a"} {
			pair, _ := keyPairIn(w.secret(secret))
			w.must(admin.RevokeCertificate(t.Context(), pair.Leaf))
			replaces(secret, job)
		}
	}

	w.must(admin.Revoke(t.Context(), catalog.Revocation{Kind: catalog.RevokedKeyspace, Name: "a"}))
	w.refuses(w.Finish(t.Context()), "f-keyspace-a is revoked")
	replaces("f-keyspace-a", prepare)

	w.must(admin.SetKeyspaceSuspended(t.Context(), "a", true))
	w.refuses(w.Finish(t.Context()), "keyspace a is suspended")
}

func TestASecretThatCannotWorkFailsTheJob(t *testing.T) {
	w := newTestEnv(t)
	w.Keyspaces = []string{"a"}
	w.upgrade(1)
	ca, err := pki.CreateCA("flotilla")
	w.must(err)
	caFiles, err := inDirectory(nil, ca.WriteDir)
	w.must(err)
	stranger := &caIssuer{release: w.Release, signer: ca, trusted: caFiles[pki.CAFile]}
	for _, c := range []certificate{w.keyspaceCert("a"), w.nodeCert(&roster{IDs: []wire.NodeID{1}}, 0)} {
		w.must(stranger.issue(t.Context(), c))
		w.refuses(w.Finish(t.Context()), "the Secret "+c.secret)
		w.upgrade(1)

		mixed := w.secret(c.secret)
		mixed[privateKey] = w.secret("f-admin")[privateKey]
		w.must(w.API.Apply(t.Context(), secretKind, c.secret, nil, map[string]any{"data": mixed}))
		w.refuses(w.Finish(t.Context()), "the Secret "+c.secret)
		w.upgrade(1)
	}
}
