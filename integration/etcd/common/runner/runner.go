// Package runner lets etcd's own test suite run against flotilla. Those tests get their clusters
// from a runner, an interface that this package implements.
//
// A test process starts one cluster of flotilla. Each test that asks for a cluster of etcd gets a
// new keyspace in it, and the nodes stand for etcd's members. The tests of a process run one at a
// time, so each may stop nodes.
package runner

import (
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"log"
	"path/filepath"
	"testing"
	"time"

	"flotilla/client"
	"flotilla/integration/etcd/rig"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/framework/config"
	"go.etcd.io/etcd/tests/v3/framework/interfaces"
)

// Nodes is the size of the cluster. No test asks for more members.
const Nodes = 3

const clusterName = "flotilla"

// Runner is an [interfaces.TestRunner].
type Runner struct {
	// Adapt wraps a client of etcd in the interface through which the tests call it.
	Adapt func(*clientv3.Client) interfaces.Client

	// closed makes the keyspaces ask for a certificate or a password. Otherwise they are open to
	// anonymous clients.
	closed  bool
	cluster *rig.Cluster
	admin   *client.Client
	// keyspaces counts the keyspaces that were created, to give each a new name.
	keyspaces int
	next      *keyspace // the keyspace for the next test, or nil
}

// TestMain starts the cluster, runs the tests, and stops the cluster. Starting it here keeps the
// start from counting towards the first test's deadline.
func (r *Runner) TestMain(m *testing.M) {
	dir := flag.String("dir", "", "the directory for the nodes' data and logs")
	flag.BoolVar(&r.closed, "closed", false, "closed keyspaces over TLS, instead of open ones in plain text")
	flag.Parse()
	// Listing the tests needs no cluster.
	if flag.Lookup("test.list").Value.String() != "" {
		m.Run()
		return
	}
	if err := r.start(*dir); err != nil {
		log.Panic(err) // log.Fatal would exit with 1, which looks like a failed test.
	}
	m.Run()
	if err := errors.Join(r.admin.Close(), r.cluster.Close()); err != nil {
		log.Panic(err)
	}
}

func (r *Runner) start(dir string) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), rig.Timeout)
	defer cancel()
	o := rig.Options{Server: rig.Flotilla, Nodes: Nodes, Plaintext: true}
	if r.closed {
		o = rig.Options{
			Server: rig.Flotilla,
			Nodes:  Nodes,
			Secure: true,
			Flags:  []string{"--etcd-passwords"},
		}
	}

	r.cluster, err = rig.Start(ctx, dir, o)
	if err != nil {
		return err
	}

	source, err := pki.OpenClient(r.cluster.AdminCertificate(), clusterName)
	if err != nil {
		return err
	}

	r.admin, err = client.Dial(ctx, client.Config{
		Endpoints: r.cluster.Peers(),
		TLS:       source.DialNode(pki.ClientProtocol, wire.NoNode),
	})
	return err
}

// BeforeTest makes sure that a keyspace is prepared for the test.
func (r *Runner) BeforeTest(t testing.TB) { r.prepareNext(t) }

// prepareNext creates the keyspace for the next call of NewCluster, and waits until every node
// serves it. It runs between tests, because etcd's tests call NewCluster within their deadline,
// which is often only ten seconds.
func (r *Runner) prepareNext(t testing.TB) {
	if r.next != nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), rig.Timeout)
	defer cancel()

	r.keyspaces++
	k := &keyspace{runner: r, name: fmt.Sprint("test-", r.keyspaces)}
	_, err := r.admin.CreateKeyspace(ctx, k.name)
	must(t, err)
	if r.closed {
		k.owner = r.issueCertificate(t, k.name)
	} else {
		must(t, r.admin.SetKeyspaceOpen(ctx, k.name, true))
	}

	for _, node := range r.cluster.Members {
		c, err := clientv3.New(rig.Config(k.owner, k.name, node.Addr))
		must(t, err)
		k.members = append(k.members, &member{keyspace: k, node: node, client: c})
		must(t, rig.Eventually(ctx, func(ctx context.Context) error {
			_, err := c.Get(ctx, "health")
			return err
		}))
	}
	r.next = k
}

// NewCluster returns a new keyspace with a replica at every node. A test that asks for fewer
// members is shown only that many nodes. The quota is applied too. All other options are ignored,
// since they are flags of etcd.
func (r *Runner) NewCluster(ctx context.Context, t testing.TB, options ...config.ClusterOption) interfaces.Cluster {
	cfg := config.NewClusterConfig(options...)
	r.prepareNext(t)
	k, all := r.next, r.next.members
	r.next = nil
	k.t = t
	k.members = all[:cfg.ClusterSize]
	t.Logf("keyspace %s in %s", k.name, r.cluster.Dir)
	t.Cleanup(func() {
		for _, m := range all {
			_ = m.client.Close()
		}
		k.startStoppedNodes()
		r.prepareNext(t)
	})
	if cfg.QuotaBackendBytes > 0 {
		must(t, r.admin.SetKeyspaceQuota(ctx, k.name, cfg.QuotaBackendBytes))
	}
	return k
}

// issueCertificate does what `flotilla cert client --keyspace` does, without the cost of a process
// for each test.
func (r *Runner) issueCertificate(t testing.TB, keyspace string) *tls.Config {
	ca, err := pki.LoadCA(filepath.Join(r.cluster.Dir, "ca"))
	must(t, err)
	bundle, err := ca.IssueClientWithRights(
		clusterName, pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: keyspace}, time.Hour,
	)
	must(t, err)
	dir := filepath.Join(r.cluster.Dir, "tls-"+keyspace)
	must(t, bundle.WriteDir(dir))
	secure, err := rig.ClientTLS(dir, rig.ServerName(keyspace))
	must(t, err)
	return secure
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
