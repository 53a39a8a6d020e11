package etcd_test

import (
	"crypto/tls"
	"crypto/x509"
	"testing"
	"time"

	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
)

func TestAClientWithRenewedFilesRaisesNoWarningAndLosesNoRequest(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		ca := etcdtest.NewAuthority(t, "theirs")
		c.Trust("default", ca)
		issue := func() *tls.Config {
			return c.ForeignTLS(ca, "app", func(cert *x509.Certificate) {
				cert.NotBefore, cert.NotAfter = time.Now(), time.Now().Add(40*time.Second)
			})
		}
		conf := issue()
		conf.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return &issue().Certificates[0], nil
		}
		conn := c.Dial(1, "default", etcdtest.WithTLS(conf))
		wantError(t, tryPut(t.Context(), conn, "k", "v"), nil)

		time.Sleep(26 * time.Second)
		blocked, resume := blockMachine(c.Node(1), c.Create("default"))
		go func() { // this put is in progress when the connection is due to be closed
			<-blocked
			time.Sleep(4 * time.Second)
			resume()
		}()
		wantError(t, tryPut(t.Context(), conn, "k", "v"), nil)
		time.Sleep(2 * time.Second)
		wantError(t, tryPut(t.Context(), conn, "k", "v"), nil)
		wantNotice(t, c, "")
	})
}
