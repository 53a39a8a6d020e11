//go:build manual

package restores

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"testing"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
	"flotilla/internal/testutil/testenv"
)

// collection is the path of the objects of one kind in one namespace.
type collection string

func resourcesIn(namespace string) collection {
	return collection("/apis/flotilla.dev/v1alpha1/namespaces/" + namespace + "/keyspaces")
}

func secretsIn(namespace string) collection {
	return collection("/api/v1/namespaces/" + namespace + "/secrets")
}

func servicesIn(namespace string) collection {
	return collection("/api/v1/namespaces/" + namespace + "/services")
}

func leasesIn(namespace string) collection {
	return collection("/apis/coordination.k8s.io/v1/namespaces/" + namespace + "/leases")
}

// object is an object of any kind. Its metadata is what Velero keeps, so it has no UID and
// no owners.
type object struct {
	in collection

	APIVersion string   `json:"apiVersion,omitempty"`
	Kind       string   `json:"kind,omitempty"`
	Metadata   metadata `json:"metadata"`

	Type   string            `json:"type,omitempty"`
	Data   map[string][]byte `json:"data,omitempty"`
	Spec   map[string]any    `json:"spec,omitempty"`
	Status struct {
		Keyspace   string
		Shards     []struct{ Keyspace string }
		Conditions []condition
	} `json:"status,omitzero"`
}

type metadata struct {
	Name              string            `json:"name"`
	Namespace         string            `json:"namespace,omitempty"`
	Labels            map[string]string `json:"labels,omitempty"`
	Annotations       map[string]string `json:"annotations,omitempty"`
	Finalizers        []string          `json:"finalizers,omitempty"`
	DeletionTimestamp string            `json:"deletionTimestamp,omitempty"`
}

type condition struct{ Type, Status, Reason, Message string }

func (o object) path() string { return string(o.in) + "/" + o.Metadata.Name }

// ready returns the condition Ready, which is empty if the object has none.
func (o object) ready() condition {
	for _, c := range o.Status.Conditions {
		if c.Type == "Ready" {
			return c
		}
	}
	return condition{}
}

// apiServer is a kube-apiserver with the chart's CRD.
type apiServer struct{ *rig.APIServer }

// startAPIServer also points KUBECONFIG at the server, for the controllers.
func startAPIServer(t *testing.T) apiServer {
	store := rig.StartInTest(t, testenv.FastDir(), rig.Options{Server: rig.Flotilla, Nodes: 1})
	dir := testbed.TempDir(t, "", "flotilla-kubernetes-")
	server, err := rig.StartAPIServer(t.Context(), dir, "--etcd-servers=http://"+store.Members[0].Addr)
	must(t, err)
	t.Cleanup(func() { must(t, server.Close()) })
	api := apiServer{server}

	crd, err := os.ReadFile(repository + "/deploy/helm/flotilla/files/keyspace-crd.yaml")
	must(t, err)
	must(t, api.write(
		t.Context(),
		http.MethodPost,
		"/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
		"application/yaml",
		string(crd),
	))
	must(t, rig.Eventually(t.Context(), func(ctx context.Context) error {
		return api.Send(ctx, http.MethodGet, string(resourcesIn("default")), "")
	}))

	must(t, os.WriteFile(
		dir+"/kubeconfig",
		fmt.Appendf(nil, `{"apiVersion": "v1", "kind": "Config", "current-context": "test",
		"contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}], "users": [{"name": "test", "user": {"token": %q}}],
		"clusters": [{"name": "test", "cluster": {"server": %q, "certificate-authority": %q}}]}`, api.Token,
			api.URL, api.CAFile),
		0o600,
	))
	t.Setenv("KUBECONFIG", dir+"/kubeconfig")
	return api
}

func (a apiServer) write(ctx context.Context, method, path, contentType, body string) error {
	answer, err := a.Request(ctx, method, path, contentType, body)
	if err != nil {
		return err
	}
	defer answer.Close()
	_, err = io.Copy(io.Discard, answer)
	return err
}

// create leaves the status out. If the object exists, the error is rig.ErrConflict.
func (a apiServer) create(ctx context.Context, o object) error {
	o.Status = object{}.Status
	body, err := json.Marshal(o)
	if err != nil {
		return err
	}
	return a.Send(ctx, http.MethodPost, string(o.in), string(body))
}

func (a apiServer) list(ctx context.Context, in collection) ([]object, error) {
	answer, err := a.Request(ctx, http.MethodGet, string(in), "", "")
	if err != nil {
		return nil, err
	}
	defer answer.Close()
	var list struct{ Items []object }
	err = json.NewDecoder(answer).Decode(&list)
	for i := range list.Items {
		list.Items[i].in = in
	}
	return list.Items, err
}

// clear deletes all objects of a collection, whatever finalizers they have.
func (a apiServer) clear(ctx context.Context, in collection) error {
	objects, err := a.list(ctx, in)
	if err != nil || len(objects) == 0 {
		return err
	}

	for _, o := range objects {
		if len(o.Metadata.Finalizers) == 0 {
			continue
		}
		err := a.write(
			ctx,
			http.MethodPatch,
			o.path(),
			"application/merge-patch+json",
			`{"metadata": {"finalizers": null}}`,
		)
		if err != nil {
			return err
		}
	}
	return a.Send(ctx, http.MethodDelete, string(in), "")
}

// event is one change in a watch.
type event struct {
	Type   string
	Object object
}

// watch returns once the server has begun the watch. The function next blocks until the next
// change, and fails when ctx ends.
func (a apiServer) watch(ctx context.Context, in collection) (next func() (event, error), _ error) {
	answer, err := a.Request(ctx, http.MethodGet, string(in)+"?watch=true", "", "")
	if err != nil {
		return nil, err
	}

	context.AfterFunc(ctx, func() { _ = answer.Close() })
	events := json.NewDecoder(answer)
	return func() (e event, err error) {
		var raw struct {
			Type   string
			Object json.RawMessage
		}
		if err := events.Decode(&raw); err != nil {
			return e, err
		}
		if raw.Type == "ERROR" {
			return e, fmt.Errorf("the server has ended it: %s", raw.Object)
		}
		e.Type, e.Object.in = raw.Type, in
		err = json.Unmarshal(raw.Object, &e.Object)
		return e, err
	}, nil
}
