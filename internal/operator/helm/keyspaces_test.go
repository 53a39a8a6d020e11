package helm

import (
	"context"
	"encoding/json"
	"slices"
	"testing"
)

func (w *testEnv) wantKeyspaces(want ...string) {
	w.Helper()
	var got []string
	for _, k := range w.nodes.keyspaces {
		got = append(got, k.Name)
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		w.Fatalf("the keyspaces are %v, want %v", got, want)
	}
}

func TestALostKeyspaceIsNotMadeAnew(t *testing.T) {
	for name, forget := range map[string]func(*testEnv){
		"without its Secret": func(w *testEnv) { w.put("secrets/f-keyspace-a", nil) },
		"without the roster": func(w *testEnv) { w.put("configmaps/f-roster", nil) },
		"with a roster of 0.4": func(w *testEnv) {
			w.must(w.API.Apply(w.Context(), configMapKind, "f-roster", nil,
				map[string]any{"data": map[string]string{rosterKey: `{"founding":false,"replicas":1,"ids":[1]}`}}))
		},
		"after it was off the list": func(w *testEnv) {
			w.Keyspaces = nil
			w.upgrade(1)
		},
		"known only to the backup": func(w *testEnv) {
			w.put("secrets/f-keyspace-a", nil)
			w.put("configmaps/f-roster", nil)
			w.nodes.inBackup = []string{"a"}
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newTestEnv(t)
			w.Keyspaces = []string{"a"}
			w.upgrade(1)
			w.nodes.keyspaces = nil
			forget(w)
			w.Keyspaces = []string{"a", "new"}
			for range 2 {
				w.must(w.Prepare(t.Context(), 1))
				w.refuses(w.Finish(t.Context()), "flotilla keyspace restore a")
				w.wantKeyspaces("new")
			}
			_, err := w.nodes.CreateKeyspace(t.Context(), "a")
			w.must(err)
			w.upgrade(1)
		})
	}
}

func TestAnInterruptedUpgradeStillMakesANewKeyspace(t *testing.T) {
	w := newTestEnv(t)
	w.upgrade(1)
	w.Keyspaces = []string{"a"}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	w.applied = func(key string, _ []byte) {
		if key == "secrets/f-keyspace-a" {
			cancel()
		}
	}
	_ = w.Prepare(ctx, 1) // the last answer may arrive or not
	w.upgrade(1)
	w.wantKeyspaces("a")
}

func TestArgoCDIsToldToKeepWhatHelmDoesNotOwn(t *testing.T) {
	w := newTestEnv(t)
	w.Keyspaces = []string{"a"}
	w.put("persistentvolumeclaims/data-f-0", []byte(`{"metadata": {"labels": {"app.kubernetes.io/instance": "f"}}}`))
	all := []string{
		"persistentvolumeclaims/data-f-0", "configmaps/f-roster", "secrets/f-ca", "secrets/f-admin",
		"secrets/f-node-0", "secrets/f-keyspace-a",
	}
	for _, when := range []string{"after the installation", "after an upgrade from 0.4"} {
		w.upgrade(1)
		for _, key := range all {
			var object struct {
				Metadata map[string]any `json:"metadata"`
				Data     any            `json:"data"`
			}
			w.must(json.Unmarshal(w.object(key), &object))
			annotations, _ := object.Metadata["annotations"].(map[string]any)
			if annotations["argocd.argoproj.io/sync-options"] != "Prune=false,Delete=false" {
				t.Errorf("%s, %s has %v", when, key, annotations)
			}
			delete(object.Metadata, "annotations")
			stripped, err := json.Marshal(object)
			w.must(err)
			w.put(key, stripped)
		}
	}
}
