package tenancy

import (
	"fmt"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	corev1 "k8s.io/api/core/v1"

	"flotilla/deploy/controller/internal/v1alpha1"
	"flotilla/internal/admin/declared"
	"flotilla/internal/format/level"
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
		w.equal("retained data", w.swap(w.clientOf(name), s.Keyspace, "")+w.swap(w.clientOf(name), shard, ""), "mainshard")
		remove()
		w.wantNothingLeft()
	}
}

func TestDeletedWhileHalfCreated(t *testing.T) {
	w := newTestEnv(t)
	for n, killed := 1, true; killed; n++ {
		w.declare("a/r", "deletionPolicy: Delete, shards: [{name: events}]")
		killed = w.killAfter(n, "a/r")
		w.remove("a/r")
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
	w.equal("Secrets, Services, revocations, keyspaces", []int{len(secrets.Items), len(services.Items), len(revoked), keyspaces}, "[0 0 0 0]")
}

func TestResourceThatGoesWithoutItsFinalizerLosesAccess(t *testing.T) {
	w := newTestEnv(t)
	for _, name := range []string{"a/gone", "a/replaced", "a/stays"} {
		w.apply(name, "deletionPolicy: Delete", reasonAvailable)
	}
	gone, replaced, stays := w.clientOf("a/gone"), w.clientOf("a/replaced"), w.clientOf("a/stays")
	w.swap(replaced, "", "data")
	w.check(RemoveFinalizers(t.Context(), w.cfg.API, w.cfg.Release, ""))
	w.check(w.cfg.API.Delete(t.Context(), w.resource("a/gone")))
	w.check(w.cfg.API.Delete(t.Context(), w.resource("a/replaced")))
	w.declare("a/replaced", "")
	w.controller.observer.latest.Store(&observation{}) // as at a start
	w.poll()
	w.equal("old clients", []string{w.swap(gone, "", ""), w.swap(replaced, "", ""), w.swap(stays, "", "")}, "[refused refused ]")
	w.equal("data", w.swap(w.clientOf("a/replaced"), "", ""), "data")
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
	w.apply("a/r", "", reasonSuspended)

	// The deletion of data may be refused for a long time, so passwords are locked out before it.
	w.check(w.admin().SetKeyspaceSuspended(t.Context(), name, false))
	w.apply("a/r", "deletionPolicy: Delete", reasonAvailable)
	w.check(w.cfg.API.Delete(t.Context(), w.resource("a/r")))
	w.killAfter(3, "a/r")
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
	w.equal("with a retention of the cluster", w.actual(w.apply("a/later", "", reasonAvailable).Keyspace).Settings["compaction"], inherited)
}

func TestCompactionWaitsForTheUpgrade(t *testing.T) {
	p := reconciliation{Controller: &Controller{Config: Config{Compaction: "1h"}}, resource: &v1alpha1.Keyspace{}, state: &declared.State{Level: level.Tenants}}
	if settings, err := p.settingsFor(&claim{}); err != nil || len(settings) > 0 || !p.compactionWaits {
		t.Errorf("settings %v, error %v, waits %v", settings, err, p.compactionWaits)
	}
}
