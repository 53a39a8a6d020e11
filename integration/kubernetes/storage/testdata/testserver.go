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

	"flotilla/integration/etcd/rig"

	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
)

// T is what this package needs of a test. Kubernetes' callers name the type, and pass on what they
// have, which need not be a testing.TB.
type T interface {
	Cleanup(func())
	Fatal(args ...any)
	Helper()
	Logf(format string, args ...any)
	Name() string
}

// RunEtcd returns a client of a new keyspace. Of what tweaks change, it looks only at the interval
// of progress notifications. The only other setting is a quota, for benchmarks that do not run.
func RunEtcd(t T, tweaks ...func(*embed.Config)) *kubernetes.Client {
	t.Helper()
	cfg := &embed.Config{}
	for _, tweak := range tweaks {
		tweak(cfg)
	}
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
func askForKeyspace(t T, cfg *embed.Config) string {
	form := url.Values{"test": {t.Name()}}
	if cfg.WatchProgressNotifyInterval != 0 {
		form.Set("progress", cfg.WatchProgressNotifyInterval.String())
	}
	response, err := http.PostForm(os.Getenv("STORAGE_KEYSPACES"), form)
	must(t, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	must(t, err)
	if response.StatusCode != http.StatusOK {
		t.Fatal("no keyspace:", string(text))
	}
	return string(text)
}

func must(t T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
