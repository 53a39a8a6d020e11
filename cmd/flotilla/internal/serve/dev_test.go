package serve

import (
	"log/slog"
	"testing"
	"time"

	"flotilla/cmd/flotilla/internal/connect"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
)

func TestDevRenewsItsCertificates(t *testing.T) {
	base := testenv.PortBlock(t)
	d := devCluster{
		sh: &shell.Shell{}, size: 1, groups: 1, basePort: base,
		dir: t.TempDir(), tlsDir: t.TempDir(), drainTimeout: time.Minute,
		log: slog.New(slog.DiscardHandler), etcd: newDevEtcd(base, 0),
	}
	must(t, d.start(t.Context()))
	defer func() { must(t, d.nodes[0].Kill()) }()

	serials := func() (node, client string) {
		loaded, err := pki.LoadClient(d.tlsDir, "")
		must(t, err)
		return d.nodes[0].Host.TLS().Current().Certificate.Leaf.SerialNumber.String(), loaded.Certificate.Leaf.SerialNumber.String()
	}
	oldNode, oldClient := serials()
	must(t, d.renewCertificates())
	if node, client := serials(); node == oldNode || client == oldClient {
		t.Errorf("the serials went from %s and %s to %s and %s", oldNode, oldClient, node, client)
	}
}

// In a container, a dev that was killed has left a file with the process id of the next one.
func TestDevReplacesAFileWithItsOwnProcessID(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, secret := range []string{"first", "second"} {
		holder, err := connect.DevFile{Endpoints: []string{"127.0.0.1:1"}, TLSDir: "tls", Secret: secret}.Write()
		must(t, err)
		if file, _, err := connect.ReadDevFile(); err != nil || holder != 0 || file.Secret != secret {
			t.Errorf("the %s start finds process %d and the file %+v: %v", secret, holder, file, err)
		}
	}
}
