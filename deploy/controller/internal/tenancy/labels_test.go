package tenancy

import (
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	kube "sigs.k8s.io/controller-runtime/pkg/client"
)

func TestAnUninstallFindsRecordsAndServices(t *testing.T) {
	w := newTestEnv(t)
	shard := w.apply("system/prod", "shards: [{name: events}]", reasonAvailable).Shards[0].Keyspace
	own := func() []kube.Object {
		service := &corev1.Service{}
		w.check(w.cfg.API.Get(t.Context(), key("system/"+shard), service))
		return []kube.Object{service, w.secret(w.cfg.Release.recordKey(key("system/prod")).String())}
	}
	check := func(when string) {
		t.Helper()
		for _, o := range own() {
			got := []string{
				o.GetLabels()["app.kubernetes.io/name"],
				o.GetLabels()["app.kubernetes.io/instance"],
				o.GetAnnotations()["argocd.argoproj.io/sync-options"],
			}
			if !slices.Equal(got, []string{"flotilla", "flotilla", "Prune=false,Delete=false"}) {
				t.Errorf("%s, %s has %q", when, o.GetName(), got)
			}
		}
		w.equal("labels of the tenant's Secret",
			w.secret("system/prod-etcd-client").Labels["app.kubernetes.io/instance"], "")
	}
	check("when it is new")
	for _, o := range own() {
		delete(o.GetLabels(), "app.kubernetes.io/name")
		delete(o.GetLabels(), "app.kubernetes.io/instance")
		o.SetAnnotations(map[string]string{resourceAnnotation: "system/prod"})
		w.check(w.cfg.API.Update(t.Context(), o))
	}
	w.check(w.controller.labelOlderObjects(t.Context()))
	check("when version 0.4 has written it")
	w.apply("system/prod", "shards: [{name: events}]", reasonAvailable)
}
