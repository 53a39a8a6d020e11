package node_test

import (
	"crypto/tls"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/quic-go/quic-go"

	"flotilla"
	"flotilla/internal/node"
	"flotilla/internal/testutil/testenv"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport/pki"
)

func TestRefusedHandshakesAreAudited(t *testing.T) {
	t.Parallel()
	ctx := testenv.Context(t, 20*time.Second)
	dir := t.TempDir()
	web, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	n, err := node.Start(ctx, node.Config{
		Host: flotilla.Config{
			NodeID:    1,
			Bootstrap: true,
			Groups:    1,
			Listen:    "127.0.0.1:0",
			Dir:       filepath.Join(dir, "data"),
			CADir:     filepath.Join(dir, "ca"),
		},
		HTTPListener: web, HTTPTLS: true, AuditDir: dir,
	})
	check(t, err)
	defer func() { check(t, n.Close(t.Context())) }()

	other, err := pki.CreateCA("other")
	check(t, err)
	bundle, err := other.IssueClient("other", time.Hour)
	check(t, err)
	foreign, err := bundle.Credentials()
	check(t, err)
	self, _ := n.Host.View().Topology.Find(1)

	for _, protocol := range []string{pki.ClientProtocol, pki.PeerProtocol, "http/1.1"} {
		conf := &tls.Config{
			InsecureSkipVerify: true, NextProtos: []string{protocol},
			GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
				return &foreign.Certificate, nil
			},
		}
		if protocol == "http/1.1" {
			r, err := (&http.Client{Transport: &http.Transport{TLSClientConfig: conf}}).Get("https://" + n.HTTPAddr)
			if err == nil {
				t.Error("a foreign certificate is let in", r.Body.Close())
			}
		} else if qc, err := quic.DialAddr(ctx, self.Addr, conf, nil); err == nil {
			<-qc.Context().Done()
		}
	}

	count := func(text []byte, port string) int {
		line := `"action":"handshake","port":"` + port + `","from":"127[^"]+","role":"foreign","serial":"` +
			foreign.Certificate.Leaf.SerialNumber.Text(16) + `".*"outcome":"refused"`
		return len(regexp.MustCompile(line).FindAll(text, -1))
	}
	for {
		text, err := os.ReadFile(filepath.Join(dir, "access.jsonl"))
		check(t, err)
		if count(text, "native") == 2 && count(text, "http") == 1 {
			return
		}
		if syncutil.Sleep(ctx, 10*time.Millisecond) != nil {
			t.Fatalf("the log has:\n%s", text)
		}
	}
}
