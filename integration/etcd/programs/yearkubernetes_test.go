//go:build programs && linux && manual

package programs

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"flotilla/integration/etcd/rig"
)

const configMaps = "/api/v1/namespaces/default/configmaps"

// A controlPlane is a kube-apiserver on a keyspace, and a client that creates a ConfigMap each
// second.
type controlPlane struct {
	*rig.APIServer
	certificate *holder
	stopWriting func()
	// acknowledged belongs to the writer until stopWriting returns.
	acknowledged map[string]string
}

func (y *year) startControlPlane() *controlPlane {
	p := &controlPlane{certificate: y.createKeyspace("kubernetes"), acknowledged: map[string]string{}}
	dir := filepath.Join(home, "apiserver")
	y.must(os.Mkdir(dir, 0o700))
	var err error
	p.APIServer, err = rig.StartAPIServer(y.Context(), dir,
		"--etcd-servers="+strings.Join(everyAddress("https://%s:2379"), ","),
		"--etcd-cafile="+filepath.Join(p.certificate.dir(), "ca.crt"),
		"--etcd-certfile="+p.certificate.cert,
		"--etcd-keyfile="+p.certificate.key,
	)
	y.must(err)
	y.Cleanup(func() { y.must(p.Close()) })
	y.await("kube-apiserver has its namespace", func() error {
		return p.Send(y.Context(), http.MethodGet, "/api/v1/namespaces/default", "")
	})

	sent := 0
	p.stopWriting = y.repeat(time.Second, func(ctx context.Context) {
		sent++
		name, value := fmt.Sprint("map-", sent), rand.Text()
		object := fmt.Sprintf(`{"metadata": {"name": %q}, "data": {"value": %q}}`, name, value)
		create := func() error { return p.Send(ctx, http.MethodPost, configMaps, object) }
		if y.ledger.request("kube-apiserver", create) {
			p.acknowledged[name] = value
		}
	})
	return p
}

// refusedHandshake matches what Go logs if either side has refused the other's certificate. A
// client may also fail to read its own, which step rewrites in place, and then dials again.
var refusedHandshake = regexp.MustCompile(`.*(x509: |remote error: tls: .*certificate).*`)

// judgeControlPlane looks for the objects at the API server, and in the keyspace too, because the
// server answers from a cache. Only its log tells of the requests that it makes on its own.
func (y *year) judgeControlPlane(p *controlPlane) {
	p.stopWriting()
	answer, err := p.Request(y.Context(), http.MethodGet, configMaps, "application/json", "")
	y.must(err)
	defer answer.Close()
	var list struct {
		Items []struct {
			Metadata struct{ Name string }
			Data     struct{ Value string }
		}
	}
	y.must(json.NewDecoder(answer).Decode(&list))

	const prefix = "/registry/configmaps/default/"
	stored := y.read(y.connect(p.certificate), prefix)
	found := map[string]string{}
	for _, item := range list.Items {
		if strings.Contains(stored[prefix+item.Metadata.Name], item.Data.Value) {
			found[item.Metadata.Name] = item.Data.Value
		}
	}
	y.judgeKept("kube-apiserver", p.acknowledged, found)

	log, err := os.ReadFile(filepath.Join(home, "apiserver", "log"))
	y.must(err)
	if line := refusedHandshake.Find(log); line != nil {
		y.Errorf("kube-apiserver has logged: %s", line)
	}
}
