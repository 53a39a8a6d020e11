package etcd

import (
	"context"
	"flag"
	"log"
	"strings"
	"testing"

	"flotilla/integration/etcd/rig"
	"flotilla/internal/testutil/testenv"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// subject is the server under test.
var subject = rig.Flotilla

func TestMain(m *testing.M) {
	name := flag.String("subject", subject.Name, "the server under test: flotilla, or etcd to test the tests")
	testenv.Overlap(6)
	flag.Parse()
	if *name == rig.Etcd.Name {
		subject = rig.Etcd
	}
	var err error
	releases, err = chooseReleases()
	if err != nil {
		log.Fatal(err)
	}

	// no test's deadline includes a build
	programs := []*rig.Program{subject, rig.Etcd, rig.Etcdctl, rig.Etcdutl}
	for _, r := range releases {
		if r != etcd34 { // which is not built, and may be missing
			programs = append(programs, builds[r])
		}
	}
	for _, p := range programs {
		if _, err := p.Path(); err != nil {
			log.Fatal(err)
		}
	}
	m.Run()
}

var must = testenv.Must

// testContext returns a context that ends a test which hangs.
func testContext(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), rig.Timeout)
	t.Cleanup(cancel)
	return ctx
}

// onlyFlotilla skips a test of what etcd does not have.
func onlyFlotilla(t testing.TB) {
	testenv.Require(t, subject == rig.Flotilla, "keyspaces, which etcd does not have")
}

// start runs a cluster that ends with the test. If the test fails, data and logs are kept.
func start(t testing.TB, o rig.Options) *rig.Cluster {
	t.Helper()
	return rig.StartInTest(t, testenv.FastDir(), o)
}

// startOne runs a cluster of one node. Its leader never changes, so no call has an unknown outcome.
func startOne(t testing.TB, server *rig.Program, flags ...string) *rig.Cluster {
	t.Helper()
	return start(t, rig.Options{Server: server, Nodes: 1, Flags: flags})
}

func connect(t testing.TB, keyspace string, endpoints ...string) *clientv3.Client {
	t.Helper()
	client, err := rig.Client(keyspace, endpoints...)
	must(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

func dial(t testing.TB, m *rig.Member) *grpc.ClientConn {
	t.Helper()
	conn, err := rig.Dial(rig.Default, m.Addr)
	must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// etcdctlArgs aims a command of etcdctl at the cluster's default keyspace.
func etcdctlArgs(c *rig.Cluster, args ...string) []string {
	wait := rig.Timeout.String()
	return append(
		[]string{
			"--endpoints", strings.Join(c.Endpoints(), ","), "--dial-timeout", wait, "--command-timeout",
			wait, "--keepalive-timeout", wait,
		},
		args...,
	)
}

// etcdctl runs a command that must succeed, and returns what it printed.
func etcdctl(t testing.TB, c *rig.Cluster, args ...string) string {
	t.Helper()
	out, err := rig.Etcdctl.Run(testContext(t), etcdctlArgs(c, args...)...)
	must(t, err)
	return out
}
