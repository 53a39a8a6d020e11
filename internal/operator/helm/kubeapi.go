package helm

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"strings"
	"time"

	"github.com/hashicorp/go-retryablehttp"

	"flotilla/internal/admin/ops"
	"flotilla/internal/util/pemfile"
)

// accountDir is where the kubelet puts the files of a pod's service account.
const accountDir = "/var/run/secrets/kubernetes.io/serviceaccount"

// maxResponseBytes bounds a response. It is more than the largest object that Kubernetes stores.
const maxResponseBytes = 4 << 20

// A request is repeated up to maxRetries times if the API server is busy, fails or cannot be
// reached, because Helm runs some jobs only once. The pause is what Retry-After asks for, or else
// doubles from minRetryWait to maxRetryWait. A repeated write that has taken effect is refused as a
// conflict, so none is applied twice.
const (
	maxRetries                 = 30
	minRetryWait, maxRetryWait = 100 * time.Millisecond, 2 * time.Second
)

// ErrNotFound says that there is no such object, or no such kind.
var ErrNotFound = errors.New("not found")

// ErrNoPod says that the process runs outside Kubernetes.
var ErrNoPod = errors.New("not running in a Kubernetes pod")

// Kind is a kind of Kubernetes object. KubeClient derives the resource in the URL from Name, in
// lower case and with an "s", so a kind with another plural does not work.
type Kind struct{ APIVersion, Name string }

// verb is the HTTP method, content type and query of one kind of request.
type verb struct{ method, contentType, query string }

var (
	applyPatch = verb{http.MethodPatch, "application/apply-patch+yaml", "fieldManager=flotilla&force=true"}
	mergePatch = verb{http.MethodPatch, "application/merge-patch+json", "fieldManager=flotilla"}
)

// KubeClient is a minimal client of the Kubernetes API server. It is safe for concurrent use.
//
// The jobs of the Helm chart only read and write single objects in one namespace, so the program
// avoids the dependency on client-go.
type KubeClient struct {
	// Namespace is the namespace of the service account, in which all requests are made.
	Namespace string
	addr, dir string
	client    *retryablehttp.Client
}

// InPod returns a client with the service account of the pod that this process runs in.
func InPod() (*KubeClient, error) {
	host := os.Getenv("KUBERNETES_SERVICE_HOST")
	port := os.Getenv("KUBERNETES_SERVICE_PORT")
	if host == "" {
		return nil, ErrNoPod
	}
	return OpenKube(net.JoinHostPort(host, port), accountDir)
}

// OpenKube returns a client of the API server at HOST:PORT, with the service account whose files
// are in dir.
func OpenKube(addr, dir string) (*KubeClient, error) {
	namespace, err := os.ReadFile(filepath.Join(dir, "namespace"))
	if err != nil {
		return nil, err
	}

	caPEM, err := os.ReadFile(filepath.Join(dir, "ca.crt"))
	if err != nil {
		return nil, err
	}

	pool := x509.NewCertPool()
	if err := pemfile.AddTo(pool, caPEM); err != nil {
		return nil, fmt.Errorf("%s: %w", filepath.Join(dir, "ca.crt"), err)
	}

	client := &retryablehttp.Client{
		HTTPClient: &http.Client{
			Transport:     &http.Transport{TLSClientConfig: &tls.Config{RootCAs: pool}, DisableKeepAlives: true},
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		},
		RetryMax:     maxRetries,
		RetryWaitMin: minRetryWait,
		RetryWaitMax: maxRetryWait,
		CheckRetry:   retryablehttp.DefaultRetryPolicy,
		Backoff:      retryablehttp.DefaultBackoff,
		ErrorHandler: retryablehttp.PassthroughErrorHandler, // keep the server's reason
	}
	return &KubeClient{
		Namespace: strings.TrimSpace(string(namespace)),
		addr:      addr,
		dir:       dir,
		client:    client,
	}, nil
}

// Get decodes an object's JSON into object.
func (c *KubeClient) Get(ctx context.Context, kind Kind, name string, object any) error {
	content, err := c.call(ctx, verb{method: http.MethodGet}, kind, name, nil)
	if err == nil {
		err = json.Unmarshal(content, object)
	}
	if err != nil {
		return fmt.Errorf("get %s %s: %w", kind.Name, name, err)
	}
	return nil
}

// Apply creates or changes an object, by a server-side apply. The object gets these labels and
// top-level fields, and the annotations of KeepAnnotations, which keep Argo CD from pruning it.
// Labels and fields that an earlier Apply has set, and this one does not, are removed.
//
// Unlike a plain creation, the request has the object's name in its URL. So a Kubernetes Role can
// restrict the job to objects of certain names.
func (c *KubeClient) Apply(
	ctx context.Context,
	kind Kind,
	name string,
	labels map[string]string,
	fields map[string]any,
) error {
	return c.applyAt(ctx, kind, name, "", labels, fields)
}

// reapply is Apply for an object that is probably as wanted already. It counts as a change of the
// job (ops.Changes) only if the API server gives the object a new version.
func (c *KubeClient) reapply(
	ctx context.Context,
	kind Kind,
	name string,
	labels map[string]string,
	fields map[string]any,
) error {
	before := c.versionOf(ctx, kind, name)
	untracked, _ := ops.TrackChanges(ctx)
	if err := c.Apply(untracked, kind, name, labels, fields); err != nil {
		return err
	}
	if before == "" || c.versionOf(ctx, kind, name) != before {
		ops.NoteChange(ctx)
	}
	return nil
}

// versionOf returns the resourceVersion of an object, or "" if it cannot be read.
func (c *KubeClient) versionOf(ctx context.Context, kind Kind, name string) string {
	var object struct {
		Metadata struct{ ResourceVersion string }
	}
	_ = c.Get(ctx, kind, name, &object)
	return object.Metadata.ResourceVersion
}

// applyAt is Apply with a precondition. If version is not empty and differs from the object's
// resourceVersion, the API server refuses with a conflict.
func (c *KubeClient) applyAt(
	ctx context.Context,
	kind Kind,
	name, version string,
	labels map[string]string,
	fields map[string]any,
) error {
	metadata := map[string]any{"name": name, "labels": labels, "annotations": KeepAnnotations()}
	if version != "" {
		metadata["resourceVersion"] = version
	}
	object := map[string]any{"apiVersion": kind.APIVersion, "kind": kind.Name, "metadata": metadata}
	maps.Copy(object, fields)
	return c.patch(ctx, applyPatch, kind, name, object)
}

// Annotate adds annotations to an object that exists, and leaves the rest of it alone.
func (c *KubeClient) Annotate(ctx context.Context, kind Kind, name string, annotations map[string]string) error {
	return c.patch(ctx, mergePatch, kind, name, map[string]any{"metadata": map[string]any{"annotations": annotations}})
}

func (c *KubeClient) patch(ctx context.Context, how verb, kind Kind, name string, object any) error {
	body, err := json.Marshal(object)
	if err == nil {
		_, err = c.call(ctx, how, kind, name, body)
	}
	if err != nil {
		return fmt.Errorf("write %s %s: %w", kind.Name, name, err)
	}
	return nil
}

// Delete removes an object if it is there.
func (c *KubeClient) Delete(ctx context.Context, kind Kind, name string) error {
	_, err := c.call(ctx, verb{method: http.MethodDelete}, kind, name, nil)
	if err != nil && !errors.Is(err, ErrNotFound) {
		return fmt.Errorf("delete %s %s: %w", kind.Name, name, err)
	}
	return nil
}

func (c *KubeClient) call(ctx context.Context, how verb, kind Kind, name string, body []byte) ([]byte, error) {
	// Read the token for each call, because the kubelet renews it.
	token, err := os.ReadFile(filepath.Join(c.dir, "token"))
	if err != nil {
		return nil, err
	}

	// The core kinds, whose APIVersion is just "v1", are under /api. Kinds with a group, such as
	// "apps/v1", are under /apis.
	root := "/api"
	if strings.Contains(kind.APIVersion, "/") {
		root = "/apis"
	}

	url := "https://" + c.addr +
		path.Join(root, kind.APIVersion, "namespaces", c.Namespace, strings.ToLower(kind.Name)+"s", name)
	request, err := retryablehttp.NewRequestWithContext(ctx, how.method, url, body)
	if err != nil {
		return nil, err
	}

	request.Header.Set("Authorization", "Bearer "+strings.TrimSpace(string(token)))
	request.URL.RawQuery = how.query
	if how.contentType != "" {
		request.Header.Set("Content-Type", how.contentType)
	}

	response, err := c.client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()

	content, err := io.ReadAll(io.LimitReader(response.Body, maxResponseBytes))
	switch {
	case response.StatusCode == http.StatusNotFound:
		return nil, ErrNotFound
	case response.StatusCode >= http.StatusMultipleChoices:
		var status struct{ Message string }
		_ = json.Unmarshal(content, &status) // a proxy may answer in plain text
		return nil, &KubeRefusalError{cmp.Or(status.Message, response.Status), response.StatusCode}
	case how.method != http.MethodGet:
		// A job that has written anything must not end as refused.
		ops.NoteChange(ctx)
	}
	return content, err
}

// KubeRefusalError is an answer of the API server that is neither a success nor ErrNotFound.
type KubeRefusalError struct {
	Message string
	status  int
}

// Error returns what the API server said.
func (e *KubeRefusalError) Error() string { return e.Message }
