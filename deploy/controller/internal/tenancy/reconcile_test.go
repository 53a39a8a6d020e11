package tenancy

import (
	"crypto/tls"
	"fmt"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/controller-runtime/pkg/event"

	"flotilla/deploy/controller/internal/v1alpha1"
)

// Each round kills the controller one write later, in every stage of a resource's lifecycle.
func TestKilledAfterEachStep(t *testing.T) {
	w := newTestEnv(t)
	for n, killed := 1, true; killed; n++ {
		name := fmt.Sprint("a/r", n)
		killed = false
		change := func(spec string) v1alpha1.Status {
			w.declare(name, spec)
			killed = w.killAfter(n, name) || killed
			return w.apply(name, spec, reasonAvailable)
		}
		remove := func() {
			w.check(w.cfg.API.Delete(t.Context(), w.resource(name)))
			killed = w.killAfter(n, name) || killed
			w.remove(name)
		}
		s := change("quota: 1Gi, shards: [{name: events}]")
		first, shard := w.clientOf(name), s.Shards[0].Keyspace
		w.equal("new keyspaces", w.swap(first, "", "main")+w.swap(first, shard, "shard"), "")
		w.equal("trusted CAs", len(w.actual(s.Keyspace).Trust)+len(w.actual(shard).Trust), 2)

		change("quota: 3Gi")
		w.equal("quota", w.actual(s.Keyspace).Quota, int64(3<<30))
		w.equal("removed shard", w.swap(first, shard, ""), "refused")
		remove()
		w.equal("after the deletion", w.swap(first, "", ""), "refused")

		change("deletionPolicy: Delete, shards: [{name: events}]")
		w.equal("old certificate", w.swap(first, "", ""), "refused")
		w.equal(
			"retained data",
			w.swap(w.clientOf(name), s.Keyspace, "")+w.swap(w.clientOf(name), shard, ""),
			"mainshard",
		)
		remove()
		w.wantNothingLeft()
	}
}

func TestDeletedWhileHalfCreated(t *testing.T) {
	w := newTestEnv(t)
	for n, killed := 1, true; killed; n++ {
		name := fmt.Sprint("a/r", n) // A name that is used again leaves a revocation.
		w.declare(name, "deletionPolicy: Delete, shards: [{name: events}]")
		killed = w.killAfter(n, name)
		w.remove(name)
		w.wantNothingLeft()
	}
}

func (w *testEnv) wantNothingLeft() {
	w.Helper()
	var secrets corev1.SecretList
	var services corev1.ServiceList
	w.check(w.cfg.API.List(w.Context(), &secrets))
	w.check(w.cfg.API.List(w.Context(), &services))
	revoked, err := w.admin().Revocations(w.Context())
	w.check(err)
	keyspaces := len(w.nodes.Node(1).Host.View().Keyspaces()) - 1 // without default
	w.equal("Secrets, Services, revocations, keyspaces",
		[]int{len(secrets.Items), len(services.Items), len(revoked), keyspaces}, "[0 0 0 0]")
}

func TestAbsentResourceKeepsAccessUntilTheOperatorEndsIt(t *testing.T) {
	w := newTestEnv(t)
	names := []string{"a/gone", "a/replaced", "a/stays"}
	var clients []*tls.Config
	for _, name := range names {
		clients = append(clients, w.tenantWithData(name, "deletionPolicy: Delete").client)
	}

	refused := func() (all []bool) {
		for _, c := range clients {
			all = append(all, w.swap(c, "", "data") == "refused")
		}
		return all
	}
	w.check(RemoveFinalizers(t.Context(), w.cfg.API, w.cfg.Release, ""))
	for _, name := range names[:2] {
		w.check(w.cfg.API.Delete(t.Context(), w.resource(name)))
		// as the garbage collector does
		w.check(w.cfg.API.Delete(t.Context(), w.secret(name+"-etcd-client")))
	}

	w.declare("a/replaced", "")
	w.controller.observer.latest.Store(&observation{}) // as at a start
	w.poll()
	w.wantReason("a/replaced", reasonKeyspaceTaken)
	w.equal("refused", refused(), "[false false false]")
	w.equal("records without a resource", w.absentCount(), 1)

	for _, name := range names {
		old := w.secret(w.cfg.Release.recordKey(key(name)).String())
		s := old.DeepCopy()
		s.Annotations[revokeAnnotation] = "true"
		w.check(w.cfg.API.Update(t.Context(), s))
		w.equal("the annotation is noticed",
			secretChanged.Update(event.UpdateEvent{ObjectOld: old, ObjectNew: s}), true)
		w.reconcile(name)
		w.equal("the annotation stays", asksToRevoke(w.secret(s.Namespace+"/"+s.Name)), false)
	}

	w.equal("refused", refused(), "[true true false]")
	w.equal("records without a resource", w.absentCount(), 0)
	w.equal("data", w.swap(w.clientOf("a/replaced"), "", ""), "data")
	w.equal("retained", w.exists(keyspaceName(key("a/gone"), "")), true)
}

func (w *testEnv) absentCount() int {
	series := make(chan prometheus.Metric, 100)
	w.controller.gauges.absent.Collect(series)
	return len(series)
}

func TestDeletionThatWasSeenIsFinishedWithoutTheFinalizer(t *testing.T) {
	w := newTestEnv(t)
	tenant := w.tenantWithData("a/r", "deletionPolicy: Delete")
	w.check(w.cfg.API.Delete(t.Context(), w.resource("a/r")))
	// the deletion hangs, because flotilla cannot be reached
	w.controller.observer.latest.Store(&observation{})
	w.killAfter(1, "a/r")
	w.check(RemoveFinalizers(t.Context(), w.cfg.API, w.cfg.Release, ""))
	w.reconcile("a/r")
	w.equal("client, data", []any{w.swap(tenant.client, "", ""), w.exists(tenant.keyspaces[0])}, "[refused true]")
}

func TestResourcesOfOtherReleasesAreLeftAlone(t *testing.T) {
	w := newTestEnv(t)
	w.apply("a/taken", "", reasonAvailable)
	w.declare("a/named", "cluster: system/flotilla")
	w.cfg.Release.Namespace, w.steps = "other", nil
	w.restart()
	w.reconcile("a/taken")
	w.reconcile("a/named")
	w.equal("writes", w.steps, "[]")
}

func TestDeletionLocksOutPasswords(t *testing.T) {
	w := newTestEnv(t)
	name := w.apply("a/r", "", reasonAvailable).Keyspace
	auth := pb.NewAuthClient(w.nodes.Dial(1, name))
	_, err := auth.UserAdd(t.Context(), &pb.AuthUserAddRequest{Name: "root", Password: "secret"})
	w.check(err)
	_, err = auth.UserGrantRole(t.Context(), &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"})
	w.check(err)
	_, err = auth.AuthEnable(t.Context(), &pb.AuthEnableRequest{})
	w.check(err)
	w.remove("a/r")
	w.equal("suspended", w.actual(name).Suspended, true)
	w.apply("a/r", "", reasonAvailable)
	w.equal("put with Auth on", w.swap(w.clientOf("a/r"), "", ""), "")

	// A tenant cannot end the operator's suspension in the same way.
	w.check(w.admin().SetKeyspaceSuspended(t.Context(), name, true))
	w.remove("a/r")
	w.apply("a/r", "", "Suspended")

	// The deletion of data may be refused for a long time, so passwords are locked out before it.
	w.check(w.admin().SetKeyspaceSuspended(t.Context(), name, false))
	w.apply("a/r", "deletionPolicy: Delete", reasonAvailable)
	w.check(w.cfg.API.Delete(t.Context(), w.resource("a/r")))
	w.killAfter(4, "a/r")
	w.equal("suspended before the deletion", w.actual(name).Suspended, true)
	w.remove("a/r")
	w.wantNothingLeft()
}

func TestSettings(t *testing.T) {
	w := newTestEnv(t)
	name := w.apply("a/r", "settings: {compaction: off}", reasonAvailable).Keyspace
	w.equal("declared", w.actual(name).Settings["compaction"], "off")
	w.check(w.admin().SetKeyspace(t.Context(), name, "audit-writes", "on"))
	w.apply("a/r", "settings: {audit-writes: off}", reasonNotAllowed)
	w.apply("a/r", "settings: {compation: 5m}", reasonInvalid)
	w.wantEvent("did you mean compaction")
	w.apply("a/r", "", reasonAvailable)
	w.equal("removed from the spec", w.actual(name).Settings["compaction"], "1h")
	w.equal("the operator's setting", w.actual(name).Settings["audit-writes"], "on")

	w.check(w.admin().Set(t.Context(), "compaction", "24h"))
	w.equal("with a retention of the cluster",
		w.actual(w.apply("a/later", "", reasonAvailable).Keyspace).Settings["compaction"], inheritFromCluster)
}
