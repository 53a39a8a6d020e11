package kubernetes

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	core "k8s.io/client-go/kubernetes/typed/core/v1"
	"k8s.io/client-go/rest"

	"flotilla/integration"
	"flotilla/integration/etcd/rig"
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

// workDir returns a new directory. If the test fails, it is kept for its logs.
func workDir(t *testing.T) string {
	dir, err := os.MkdirTemp("", "flotilla-kubernetes-")
	must(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log("kept", dir)
			return
		}
		must(t, os.RemoveAll(dir))
	})
	return dir
}

func startCluster(t *testing.T, o rig.Options) *rig.Cluster {
	c, err := rig.Start(t.Context(), workDir(t), o)
	must(t, err)
	t.Cleanup(func() { must(t, c.Close()) })
	return c
}

func startFlotilla(t *testing.T) *rig.Cluster {
	return startCluster(t, rig.Options{Server: rig.Flotilla, Nodes: 3, TLS: true, Flags: []string{"--etcd-watch-progress-interval", "5s"}})
}

func startEtcd(t *testing.T, flags ...string) *rig.Cluster {
	return startCluster(t, rig.Options{Server: rig.Etcd, Nodes: 1, Flags: flags})
}

// keyspaceFlags issues a certificate for a keyspace, and returns the flags that put an API server on it.
func keyspaceFlags(t *testing.T, c *rig.Cluster, keyspace string) []string {
	dir, err := c.Certificate(t.Context(), keyspace, "--keyspace", keyspace)
	must(t, err)
	return []string{
		"--etcd-servers=https://" + strings.Join(c.Endpoints(), ",https://"),
		"--etcd-cafile=" + dir + "/ca.crt", "--etcd-certfile=" + dir + "/client.crt", "--etcd-keyfile=" + dir + "/client.key",
	}
}

// plane is a running kube-apiserver and a client of it.
type plane struct {
	*core.CoreV1Client
	process *integration.Process
}

// startPlane runs an API server on loopback and waits until it is ready.
func startPlane(t *testing.T, flags ...string) *plane {
	bin := os.Getenv("APISERVER_BIN")
	if bin == "" {
		t.Fatal("APISERVER_BIN is not set: run scripts/kubernetes.sh")
	}
	dir, token := workDir(t), rand.Text()
	tokens, signer := filepath.Join(dir, "tokens.csv"), filepath.Join(dir, "signer.key")
	must(t, os.WriteFile(tokens, []byte(token+",admin,1,system:masters\n"), 0o600))
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	must(t, err)
	must(t, os.WriteFile(signer, pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)}), 0o600))
	addr, held, err := integration.ReservePort("tcp")
	must(t, err)
	t.Cleanup(func() { must(t, held.Close()) })
	host, port, err := net.SplitHostPort(addr)
	must(t, err)

	p := &plane{}
	p.process, err = integration.StartProcess(bin, filepath.Join(dir, "log"), nil, append([]string{
		"--bind-address=" + host, "--advertise-address=" + host, "--secure-port=" + port, "--endpoint-reconciler-type=none",
		"--cert-dir=" + dir, "--token-auth-file=" + tokens, "--authorization-mode=RBAC", "--service-account-issuer=https://" + addr,
		"--service-account-key-file=" + signer, "--service-account-signing-key-file=" + signer,
	}, flags...)...)
	must(t, err)
	t.Cleanup(func() { must(t, p.process.Kill()) })
	eventually(t, func(ctx context.Context) error {
		trust := rest.TLSClientConfig{CAFile: filepath.Join(dir, "apiserver.crt")}
		config := &rest.Config{Host: "https://" + addr, BearerToken: token, QPS: -1, TLSClientConfig: trust, Proxy: http.ProxyURL(nil)}
		if p.CoreV1Client, err = core.NewForConfig(config); err != nil {
			return err
		}
		if body, err := p.RESTClient().Get().AbsPath("/readyz").DoRaw(ctx); err != nil {
			return fmt.Errorf("%w: %s", err, body)
		}
		return nil
	})
	return p
}
