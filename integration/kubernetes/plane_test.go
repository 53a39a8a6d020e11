//go:build manual

package kubernetes

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	core "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"

	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// eventually repeats try until it succeeds. A node may be killed during any request.
func eventually(t *testing.T, try func(context.Context) error) {
	t.Helper()
	must(t, rig.Eventually(t.Context(), try))
}

// timed logs how long f takes.
func timed(t *testing.T, what string, f func()) {
	t.Helper()
	began := time.Now()
	f()
	t.Logf("%s: %v", what, time.Since(began).Round(time.Millisecond))
}

func startFlotilla(t *testing.T) *rig.Cluster {
	return rig.StartInTest(t, "", rig.Options{
		Server: rig.Flotilla,
		Nodes:  3,
		TLS:    true,
		Flags:  []string{"--etcd-watch-progress-interval", "5s"},
	})
}

func startEtcd(t *testing.T, flags ...string) *rig.Cluster {
	return rig.StartInTest(t, "", rig.Options{Server: rig.Etcd, Nodes: 1, Flags: flags})
}

// keyspaceFlags issues a certificate for a keyspace, and returns the flags that put an API server
// on it.
func keyspaceFlags(t *testing.T, c *rig.Cluster, keyspace string) []string {
	dir, err := c.Certificate(t.Context(), keyspace, "--keyspace", keyspace)
	must(t, err)
	return []string{
		"--etcd-servers=https://" + strings.Join(c.Endpoints(), ",https://"),
		"--etcd-cafile=" + dir + "/ca.crt",
		"--etcd-certfile=" + dir + "/client.crt",
		"--etcd-keyfile=" + dir + "/client.key",
	}
}

// plane is a running kube-apiserver and a client of it.
type plane struct {
	*core.CoreV1Client
	process *testbed.Process
}

// startPlane runs an API server on loopback and waits until it is ready.
func startPlane(t *testing.T, flags ...string) *plane {
	server, err := rig.StartAPIServer(t.Context(), testbed.TempDir(t, "", "flotilla-kubernetes-"), flags...)
	must(t, err)
	t.Cleanup(func() { must(t, server.Close()) })
	trust := rest.TLSClientConfig{CAFile: server.CAFile}
	client, err := core.NewForConfig(&rest.Config{
		Host:            server.URL,
		BearerToken:     server.Token,
		QPS:             -1,
		TLSClientConfig: trust,
		Proxy:           http.ProxyURL(nil),
	})
	must(t, err)
	return &plane{client, server.Process}
}
