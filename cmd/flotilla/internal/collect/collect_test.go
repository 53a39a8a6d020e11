package collect_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/client"
	"flotilla/cmd/flotilla/internal/collect"
	"flotilla/internal/admin/ops"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

const canary = "xcanaryxx"

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// unpack returns the files of an archive, with the profiles unpacked too.
func unpack(archive io.Reader) map[string]string {
	files, r := map[string]string{}, tar.NewReader(must(gzip.NewReader(archive)))
	for h, err := r.Next(); err != io.EOF; h, err = r.Next() {
		_, name, _ := strings.Cut(must(h, err).Name, "/")
		var content io.Reader = r
		if strings.HasSuffix(name, ".pprof") {
			content = must(gzip.NewReader(r))
		}
		files[name] = string(must(io.ReadAll(content)))
	}
	return files
}

func TestABundleHasNoKeysValuesOrSecrets(t *testing.T) {
	logged := must(os.Create(filepath.Join(t.TempDir(), "log")))
	defer logged.Close()
	c := etcdtest.Start(t, etcdtest.Options{
		Complete: true, Panics: true, Server: func(cfg *etcd.Config) { cfg.SlowRequest, cfg.Logger = 1, nil },
		Host: func(cfg *flotilla.Config) { cfg.Logger = slog.New(slog.NewTextHandler(logged, nil)) },
	})
	conn, guard := c.Dial(1, "default"), c.Node(1).Keyspaces.Guard()
	must(pb.NewKVClient(conn).Put(t.Context(), &pb.PutRequest{Key: []byte(canary + "/key"), Value: []byte(canary)}))
	must(pb.NewAuthClient(conn).UserAdd(t.Context(), &pb.AuthUserAddRequest{Name: "u", Password: canary}))
	_ = guard.Do(c.Create("default"), "a test", func() error { panic("bad key " + canary) })
	guard.Log.Warn(
		"no backup",
		"error",
		errors.New("https://me:"+canary+"@s3.test/b?signature="+canary),
		"token",
		canary,
	)
	log := string(must(os.ReadFile(logged.Name())))
	if !strings.Contains(log, canary+"/key") || !strings.Contains(log, "bad key "+canary) {
		t.Fatalf("the canaries are not in the node's own log:\n%s", log)
	}

	var archive bytes.Buffer
	as := func(rights pki.Rights) (collect.Manifest, error) {
		cfg := c.NativeConfig(1, rights)
		defer cfg.Conn.Close()
		return collect.Bundle(t.Context(), &archive, collect.Options{
			Endpoints: cfg.Endpoints,
			TLS:       cfg.TLS,
			Timeout:   time.Minute,
			Profile:   time.Millisecond,
		})
	}
	_, err := as(pki.Rights{Scope: pki.ScopeCluster, ReadOnly: true})
	if !errors.Is(err, client.ErrAuth) || archive.Len() > 0 {
		t.Errorf("a read-only certificate gets %d bytes and %v", archive.Len(), err)
	}

	if m, err := as(pki.AllRights()); err != nil || len(m.Missing) > 0 {
		t.Fatal(m.Missing, err)
	}
	files := unpack(&archive)
	for name, want := range map[string]string{
		"manifest.json":         "node-1/mutex.pprof",
		"status.json":           "a test panicked",
		"node-1/status.json":    "a test panicked",
		"node-1/log.json":       "slow request",
		"node-1/events.json":    "leads group",
		"node-1/settings.json":  "replication",
		"node-1/metrics.txt":    "flotilla_panics_total 1",
		"node-1/goroutines.txt": "multiraft",
		"node-1/heap.pprof":     "inuse_space",
		"node-1/cpu.pprof":      "cpu",
	} {
		if !strings.Contains(files[name], want) {
			t.Errorf("%s lacks %q", name, want)
		}
	}

	for name, content := range files {
		for _, secret := range []string{
			canary,
			hex.EncodeToString([]byte(canary)),
			base64.StdEncoding.EncodeToString([]byte(canary)),
			"PRIVATE KEY",
			"$2a$",
		} {
			if strings.Contains(content, secret) {
				t.Errorf("%s has %s", name, secret)
			}
		}
	}
}

func TestANodeAnswersForItsPeersAndWithoutGroup0(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 2})
		ask := func(node flotilla.NodeID) ops.BundleFile {
			direct := must(client.Direct(c.NativeConfig(1, pki.AllRights())))
			defer direct.Close()
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			return must(ops.DebugBundle.Call(ctx, direct, ops.BundleRequest{Node: node, File: "settings.json"}))
		}
		if f := ask(2); f.Node != 2 || len(f.Gzip) == 0 {
			t.Errorf("through a peer: %+v", f)
		}

		c.Kill(2)
		c.Kill(1)
		c.Restart(1)
		if own, down := ask(1), ask(2); c.Node(1).Host.Serving() || len(own.Gzip) == 0 || down.Problem == "" {
			t.Errorf("a node that does not serve: %+v; its dead peer: %+v", own, down)
		}
	})
}
