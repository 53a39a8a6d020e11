package tenancy

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	kube "sigs.k8s.io/controller-runtime/pkg/client"
)

// deleteNamespace makes the next object in that namespace begin a new one.
func (w *testEnv) deleteNamespace(name string) {
	namespace := &corev1.Namespace{}
	namespace.Name = name
	w.check(w.cfg.API.Delete(w.Context(), namespace))
}

// forgetNamespaceUIDs leaves a record as a controller writes it that does not know them.
func (w *testEnv) forgetNamespaceUIDs(name string) {
	r, err := w.controller.records.read(w.Context(), key(name))
	w.check(err)
	for _, c := range r.Claims {
		c.NamespaceUID = ""
	}
	_, err = w.controller.records.write(w.Context(), r)
	w.check(err)
}

func TestANewNamespaceInheritsNoRetainedData(t *testing.T) {
	const withShard = "shards: [{name: events}]"
	w := newTestEnv(t)
	former := w.tenantWithData("a/r", withShard)
	w.remove("a/r")
	w.deleteNamespace("a")

	// Nor can the next team delete the data, or get it at a second try.
	for range 2 {
		status := w.apply("a/r", "deletionPolicy: Delete", reasonKeyspaceTaken)
		w.equal("Secret and size", []any{len(w.secret("a/r-etcd-client").Data), status.Size}, "[0 ]")
		w.remove("a/r")
	}

	// The operator deletes only the main keyspace.
	w.check(w.admin().DeleteKeyspace(t.Context(), former.keyspaces[0]))
	w.apply("a/r", "", reasonAvailable)
	w.apply("a/r", withShard, reasonKeyspaceTaken)

	w.limit("default: {reclaim: true}")
	w.apply("a/r", withShard, reasonAvailable)
	w.equal("the shard's value", w.swap(w.clientOf("a/r"), former.keyspaces[1], ""), former.keyspaces[1])
}

func TestOnlyALiveResourceVouchesForItsNamespace(t *testing.T) {
	w := newTestEnv(t)
	w.apply("a/r", "", reasonAvailable)
	comesBack := func(reason string) {
		t.Helper()
		w.remove("a/r")
		w.apply("a/r", "", reason)
	}

	objects := w.backUpObjects()
	w.loseObjects()
	w.restoreObjects(objects, func(kube.Object) bool { return true })
	w.wantReason("a/r", reasonAvailable)
	comesBack(reasonAvailable)

	w.forgetNamespaceUIDs("a/r")
	w.apply("a/r", "quota: 100Ti", reasonInvalid)
	comesBack(reasonAvailable)

	w.remove("a/r")
	w.forgetNamespaceUIDs("a/r")
	comesBack(reasonKeyspaceTaken)
}
