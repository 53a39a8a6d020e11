package tenancy

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"k8s.io/apimachinery/pkg/util/validation"
	"sigs.k8s.io/controller-runtime/pkg/reconcile"

	"flotilla/client/declared"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd/etcdtest"
)

func TestNamesAreDistinctAndValid(t *testing.T) {
	long, observed := strings.Repeat("x", 63), map[string]bool{}
	for _, resource := range []string{
		"a-b/c", "a/b-c", "a/b.c", "a/b", "1/b", "k1/b", long + "/a", long + "/b", "a/" + long + long,
	} {
		for _, shard := range []string{"", "c"} {
			name := keyspaceName(key(resource), shard)
			if faults := validation.IsDNS1035Label(name); observed[name] || faults != nil {
				t.Errorf("%s, shard %q: %s is taken or invalid: %v", resource, shard, name, faults)
			}
			observed[name] = true
		}
	}
	if got, want := keyspaceName(key("team-a/prod"), ""), "team-a-prod-pxu6hmax5kmg"; got != want {
		t.Errorf("got %s, want %s: a change of names would separate every resource from its data", got, want)
	}
}

func TestLimitsOfANamespace(t *testing.T) {
	w := newTestEnv(t)
	w.limit("default: {keyspaces: 3, storage: 4Gi}")
	w.apply("a/one", "quota: 3Gi, shards: [{name: events}]", reasonLimitExceeded)
	w.wantNothingLeft()
	one := w.apply("a/one", "quota: 2Gi, shards: [{name: events, quota: 1Gi}]", reasonAvailable)
	w.apply("b/other", "quota: 4Gi", reasonAvailable)
	w.remove("a/one")
	w.restart()
	w.apply("a/two", "quota: 2Gi", reasonLimitExceeded) // retained data counts
	w.apply("a/two", "quota: 1Mi", reasonAvailable)
	w.apply("a/three", "quota: 1Mi", reasonLimitExceeded)

	w.check(w.cfg.API.Delete(t.Context(), w.secret("a/two-etcd-client")))
	w.equal("quota after a refusal", w.apply("a/two", "quota: 2Gi", reasonLimitExceeded).Quota, "1Mi")
	w.equal("Secret after a refusal", w.swap(w.clientOf("a/two"), "", ""), "")

	w.check(w.admin().DeleteKeyspace(t.Context(), one.Keyspace))
	w.poll()
	w.apply("a/two", "quota: 2Gi", reasonAvailable)
	w.limit("default: {keyspaces: 0, storage: 0}")
	w.apply("a/two", "quota: 1Gi", reasonAvailable) // only growth is refused
}

func TestLimitOfOneQuota(t *testing.T) {
	w := newTestEnv(t)
	w.apply("a/old", "quota: 8Gi", reasonAvailable)
	w.limit("{default: {storage: 1Ti, quota: 3Gi}, namespaces: {b: {keyspaces: 5}, c: {storage: 2Ti}}}")
	w.apply("a/old", "quota: 8Gi", reasonAvailable) // only growth is refused
	w.apply("a/old", "quota: 9Gi", reasonLimitExceeded)
	w.apply("a/new", "quota: 3Gi, shards: [{name: events, quota: 4Gi}]", reasonLimitExceeded)
	w.apply("a/new", "quota: 3Gi", reasonAvailable)
	w.apply("b/new", "quota: 4Gi", reasonLimitExceeded)
	w.apply("c/new", "quota: 4Gi", reasonAvailable) // as in version 0.4, which had only storage
}

func TestQuotaBelowTheSizeNeedsForce(t *testing.T) {
	w := newTestEnv(t)
	name := w.apply("a/r", "quota: 1Mi", reasonAvailable).Keyspace
	w.swap(w.clientOf("a/r"), "", strings.Repeat("x", 60<<10))

	status := w.apply("a/r", "quota: 32Ki, shards: [{name: events, forceQuota: true}]", reasonQuotaBelowSize)
	w.equal("quota", w.actual(name).Quota, int64(1<<20))
	w.equal("shards", len(status.Shards), 1)

	w.apply("a/r", "quota: 32Ki, forceQuota: true", "Full")
	w.equal("forced quota", w.actual(name).Quota, int64(32<<10))
	w.apply("a/r", "quota: 40Ki", "Full")
	w.equal("raised quota", w.actual(name).Quota, int64(40<<10))
}

func TestDataAboveALoweredQuotaCounts(t *testing.T) {
	w := newTestEnv(t)
	w.limit("default: {storage: 100Ki}")
	w.apply("a/one", "quota: 100Ki", reasonAvailable)
	w.swap(w.clientOf("a/one"), "", strings.Repeat("x", 60<<10))
	w.apply("a/one", "quota: 4Ki, forceQuota: true", "Full")
	w.apply("a/two", "quota: 50Ki", reasonLimitExceeded)
	w.apply("a/two", "quota: 30Ki", reasonAvailable)
}

func TestEveryReplicaCounts(t *testing.T) {
	p := reconciliation{state: &declared.State{Settings: map[string]string{"replication": "3"}}}
	has := map[string]string{"replication": "5", "read-replicas": "1"}
	claims := []*claim{
		{Bytes: 10, Replicas: p.replicas(has)},
		{Bytes: 1, Replicas: p.replicas(has, map[string]string{"replication": inheritFromCluster})},
	}
	if got := usageOf(claims).storageBytes; got != 64 {
		t.Errorf("got %d bytes, want 10*6 + 1*4", got)
	}
}

func TestConcurrentReconcilesShareOneAllowance(t *testing.T) {
	w := newTestEnv(t)
	w.limit("namespaces: {a: {keyspaces: 3}}")
	for i := range workers {
		w.declare(fmt.Sprint("a/r", i), "")
	}
	var running sync.WaitGroup
	for i := range workers {
		running.Go(func() {
			_, err := w.controller.Reconcile(t.Context(), reconcile.Request{NamespacedName: key(fmt.Sprint("a/r", i))})
			if err != nil {
				t.Error(err)
			}
		})
	}
	running.Wait()
	w.equal("keyspaces, with default", len(w.nodes.Node(1).Host.View().Keyspaces()), 4)
}

func TestAdoptionNeedsTheOperator(t *testing.T) {
	w := newTestEnv(t)
	w.nodes.Create("old")
	w.nodes.Create(keyspaceName(key("a/derived"), ""))
	w.check(w.admin().SetKeyspaceQuota(t.Context(), "old", 5<<30))
	earlier := w.nodes.ClientTLS(pki.Rights{Scope: pki.ScopeKeyspace, Keyspace: "old"})
	w.swap(earlier, "", "data")
	w.apply("a/r", "existingKeyspace: old, deletionPolicy: Delete", reasonNotAllowed)
	w.remove("a/r")
	w.apply("a/derived", "", reasonKeyspaceTaken)

	w.limit("namespaces: {a: {adopt: [old, absent], reclaim: true}, b: {adopt: [old]}}")
	w.apply("a/derived", "", reasonAvailable)
	w.apply("a/absent", "existingKeyspace: absent", reasonKeyspaceMissing)
	w.equal("quota", w.apply("a/r", "existingKeyspace: old", reasonAvailable).Quota, "5Gi")
	w.equal("compaction", w.actual("old").Settings["compaction"], inheritFromCluster)
	w.equal("new and earlier clients", w.swap(w.clientOf("a/r"), "", "more")+w.swap(earlier, "", ""), "datamore")
	w.remove("a/r")
	w.equal("earlier client", w.swap(earlier, "", ""), "refused")
	w.apply("b/r", "existingKeyspace: old", reasonKeyspaceTaken)

	w.apply("a/r", "existingKeyspace: old", reasonAvailable)
	current := w.clientOf("a/r")
	w.poll()
	w.equal("after the poll has seen the old revocation", w.swap(current, "", ""), "")
}

func TestTenantsCANeedsTheOperator(t *testing.T) {
	w := newTestEnv(t)
	ca := etcdtest.NewAuthority(t, "theirs")
	spec := fmt.Sprintf("trust: [{pem: %q}]", certPEM(ca.Certificate))
	theirs := w.nodes.ForeignTLS(ca, "app")
	w.apply("a/r", spec, reasonNotAllowed)
	w.equal("before it is allowed", w.swap(theirs, "", ""), "refused")
	w.limit(fmt.Sprintf("namespaces: {a: {trust: [%q]}, b: {trust: [%[1]q]}}", fingerprint(ca.Certificate)))
	w.wantReason("a/r", reasonAvailable)
	w.apply("b/r", spec, reasonNotAllowed)
	w.apply("a/r", "trust: [{pem: damaged}]", reasonInvalid)
	w.equal("after a mistake", w.swap(theirs, "", ""), "")
	w.apply("a/r", "", reasonAvailable)
	w.apply("b/r", spec, reasonNotAllowed) // its clients are still bound to a/r
	w.equal("after its removal", w.swap(theirs, "", ""), "refused")
}

func TestMistakesInTheLimits(t *testing.T) {
	for text, want := range map[string]string{
		"default: {keyspace: 3}":               `unknown field "keyspace"`,
		"default: {adopt: [a]}":                "under one namespace",
		"namespaces: {a: {storage: lots}}":     "namespace a: storage",
		"namespaces: {a: {trust: [abcdef01]}}": "all 64 digits",
	} {
		if _, err := parsePolicy(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", text, err, want)
		}
	}
}
