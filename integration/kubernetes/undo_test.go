//go:build manual

package kubernetes

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/api/errors"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
)

const (
	definitionsPath  = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
	widgetDefinition = `{"metadata":{"name":"widgets.example.com"},"spec":{"group":"example.com","scope":"Namespaced",
		"names":{"plural":"widgets","kind":"Widget"},
		"versions":[{"name":"v1","served":true,"storage":true,"schema":{"openAPIV3Schema":{"type":"object"}}}]}}`
	encryptionConfig = `{"apiVersion":"apiserver.config.k8s.io/v1","kind":"EncryptionConfiguration","resources":[{
		"resources":["secrets"],"providers":[{"aescbc":{"keys":[{"name":"key1","secret":"MDEyMzQ1Njc4OWFiY2RlZg=="}]}}]}]}`
)

// namespaced has an object named "web" for some resources, whose keys have different forms. Each
// path has a placeholder for the namespace.
var namespaced = []struct{ path, fields string }{
	{"/api/v1/namespaces/%s/secrets", `"stringData":{"password":"open"}`},
	{"/api/v1/namespaces/%s/services", `"spec":{"type":"NodePort","ports":[{"port":80}]}`},
	{"/apis/rbac.authorization.k8s.io/v1/namespaces/%s/roles", `"rules":[]`},
	{"/apis/example.com/v1/namespaces/%s/widgets", `"apiVersion":"example.com/v1","kind":"Widget"`},
	{"/apis/apps/v1/namespaces/%s/deployments", `"spec":{"selector":{"matchLabels":{"app":"web"}},
		"template":{"metadata":{"labels":{"app":"web"}},"spec":{"containers":[{"name":"web","image":"web"}]}}}`},
}

func (p *plane) request(ctx context.Context, verb, path, body string) ([]byte, error) {
	return p.RESTClient().Verb(verb).AbsPath(path).SetHeader("Content-Type", "application/json").
		SetHeader("Accept", "application/json").Body([]byte(body)).DoRaw(ctx)
}

func (p *plane) post(t *testing.T, path, body string) {
	t.Helper()
	eventually(t, func(ctx context.Context) error { return created(p.request(ctx, http.MethodPost, path, body)) })
}

// objectsIn returns the objects of namespaced that exist, without their resource versions.
func (p *plane) objectsIn(t *testing.T, namespace string) (objects []string) {
	for _, r := range namespaced {
		encoded, err := p.request(t.Context(), http.MethodGet, fmt.Sprintf(r.path, namespace)+"/web", "")
		if errors.IsNotFound(err) {
			continue
		}
		must(t, err)
		var object unstructured.Unstructured
		must(t, object.UnmarshalJSON(encoded))
		object.SetResourceVersion("")
		objects = append(objects, fmt.Sprint(object.Object))
	}
	return objects
}

// deleteNamespace also does the work of the namespace controller, which does not run here.
func (p *plane) deleteNamespace(t *testing.T, name string) {
	ctx := t.Context()
	must(t, p.Namespaces().Delete(ctx, name, meta.DeleteOptions{}))
	must(t, p.ConfigMaps(name).DeleteCollection(ctx, meta.DeleteOptions{}, meta.ListOptions{}))
	must(t, p.Events(name).DeleteCollection(ctx, meta.DeleteOptions{}, meta.ListOptions{}))
	for _, r := range namespaced {
		_, err := p.request(ctx, http.MethodDelete, fmt.Sprintf(r.path, name)+"/web", "")
		must(t, err)
	}
	namespace, err := p.Namespaces().Get(ctx, name, meta.GetOptions{})
	must(t, err)
	namespace.Spec.Finalizers = nil
	_, err = p.Namespaces().Finalize(ctx, namespace, meta.UpdateOptions{})
	must(t, err)
}

// runRecipe runs the manual's commands that bring back a namespace. variables replaces their first
// line.
func runRecipe(t *testing.T, c *rig.Cluster, variables string) {
	page, err := os.ReadFile("../../docs/reference/history.md")
	must(t, err)
	recipe := regexp.MustCompile("(?s)### Bring back a namespace.*?```sh\n[^\n]*\n(.*?)\n```").FindSubmatch(page)
	if recipe == nil {
		t.Fatal("the manual has no recipe")
	}
	script := fmt.Sprintf("flotilla() { %q \"$@\" %s; }\n%s\n%s --yes --etcd-endpoints %s",
		c.Bin, strings.Join(c.ClientArgs(c.Peers(), rig.Timeout), " "), variables, recipe[1], strings.Join(c.Endpoints(), ","))
	_, err = testbed.Output(testbed.Command(t.Context(), "bash", "-c", script))
	must(t, err)
}

// TestUndoOfANamespace deletes two namespaces, and brings back the one whose name is a prefix of
// the other's.
func TestUndoOfANamespace(t *testing.T) {
	const prefix, configMaps = "/tenants/prod", 12
	ctx, c, dir := t.Context(), startFlotilla(t), testbed.TempDir(t, "", "flotilla-kubernetes-")
	_, err := c.Admin(ctx, "keyspace", "create", "prod")
	must(t, err)
	_, err = c.Admin(ctx, "backup", "configure", "--to", filepath.Join(dir, "bucket"))
	must(t, err)
	encryption := filepath.Join(dir, "encryption.json")
	must(t, os.WriteFile(encryption, []byte(encryptionConfig), 0o600))
	p := startPlane(t, append(keyspaceFlags(t, c, "prod"), "--etcd-prefix="+prefix, "--encryption-provider-config="+encryption)...)
	eventually(t, func(ctx context.Context) error {
		_, err := c.Admin(ctx, "backup", "list", "prod")
		return err
	})

	p.post(t, definitionsPath, widgetDefinition)
	for _, namespace := range []string{"team", "team2", "other"} {
		must(t, p.fill(ctx, namespace, namespace, 0, configMaps))
		for _, r := range namespaced {
			p.post(t, fmt.Sprintf(r.path, namespace), `{"metadata":{"name":"web"},`+r.fields+"}")
		}
	}
	p.post(t, "/api/v1/namespaces/team/events", `{"metadata":{"name":"leased"},"involvedObject":{"namespace":"team"}}`)
	want := p.objectsIn(t, "team")
	service, err := p.Services("team").Get(ctx, "web", meta.GetOptions{})
	must(t, err)
	testbed.Sleep(ctx, time.Second)
	before := time.Now().UTC().Format("2006-01-02T15:04:05.000Z")
	testbed.Sleep(ctx, time.Second)

	p.deleteNamespace(t, "team")
	p.deleteNamespace(t, "team2")
	left, version := p.list(t, 0)
	if _, err := p.Namespaces().Get(ctx, "team", meta.GetOptions{}); len(left) != configMaps || !errors.IsNotFound(err) {
		t.Fatalf("after the mistake: %q, and the namespace gives %v", left, err)
	}
	watching := make(chan error, 1)
	go func() { watching <- p.expect(ctx, "team", version, additions(configMaps)) }()

	runRecipe(t, c, fmt.Sprintf("keyspace=prod prefix=%s namespace=team at=%s", prefix, before))
	must(t, <-watching)
	if got := p.objectsIn(t, "team"); len(got) != len(namespaced) || !slices.Equal(got, want) {
		t.Errorf("after the undo: %q\nwant %q", got, want)
	}
	if _, err := p.Namespaces().Get(ctx, "team2", meta.GetOptions{}); !errors.IsNotFound(err) || len(p.objectsIn(t, "team2")) > 0 {
		t.Errorf("the other deleted namespace is back too: %v", err)
	}

	// The namespace takes new objects, and the Service's address is reserved again.
	must(t, p.fill(ctx, "team", "team", configMaps, 1))
	eventually(t, func(ctx context.Context) error {
		_, err := p.request(ctx, http.MethodGet, "/apis/networking.k8s.io/v1/ipaddresses/"+service.Spec.ClusterIP, "")
		return err
	})
}
