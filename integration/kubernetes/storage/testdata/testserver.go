// Package testserver takes the place of k8s.io/apiserver/pkg/storage/etcd3/testserver. A test that
// asks it for a server of etcd gets a new keyspace, from the process that started the tests.
package testserver

import (
	"context"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"
	"testing"

	"flotilla/integration/etcd/rig"

	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

// NewTestConfig returns settings for a test to change. RunEtcd looks only at the interval of
// progress notifications, since no test sets anything else.
func NewTestConfig(testing.TB) *embed.Config { return &embed.Config{} }

// RunEtcd returns a client of a new keyspace. cfg may be nil.
func RunEtcd(t testing.TB, cfg *embed.Config) *kubernetes.Client {
	t.Helper()
	keyspace := askForKeyspace(t, cfg)
	endpoints := strings.Split(os.Getenv("STORAGE_ENDPOINTS"), ",")
	t.Logf("keyspace %s at %v", keyspace, endpoints)

	c, err := kubernetes.New(rig.Config(nil, keyspace, endpoints...))
	must(t, err)
	t.Cleanup(func() { _ = c.Close() })

	// Connect now, because some tests allow their first request only 100 ms.
	ctx, cancel := context.WithTimeout(context.Background(), rig.Timeout)
	defer cancel()
	_, err = c.KV.Get(ctx, "health")
	must(t, err)

	// The tests that count reads expect these two recorders in the client.
	lists := storagetesting.NewKubernetesRecorder(c.Kubernetes)
	c.Kubernetes = lists
	c.KV = storagetesting.NewKVRecorder(c.KV, lists)
	return c
}

// askForKeyspace returns the name of an empty keyspace that the endpoints already serve.
func askForKeyspace(t testing.TB, cfg *embed.Config) string {
	form := url.Values{"test": {t.Name()}}
	if cfg != nil && cfg.WatchProgressNotifyInterval != 0 {
		form.Set("progress", cfg.WatchProgressNotifyInterval.String())
	}
	response, err := http.PostForm(os.Getenv("STORAGE_KEYSPACES"), form)
	must(t, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	must(t, err)
	if response.StatusCode != http.StatusOK {
		t.Fatalf("no keyspace: %s", text)
	}
	return string(text)
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
