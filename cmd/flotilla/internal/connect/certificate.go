package connect

import (
	"crypto/tls"
	"fmt"
	"time"

	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/util/certlife"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// WarnOfExpiry warns if the command's own certificate, which is from dir, is overdue for renewal.
// The status of the cluster warns too, but only for a while after each use.
func WarnOfExpiry(sh *shell.Shell, credentials *pki.Credentials, dir string) {
	expiry := credentials.Due(time.Now())
	if expiry.Warning(time.Now()) == "" {
		return
	}
	what, next := "the certificate in "+dir, "renew it with `flotilla cert client --force`, or at your CA service"
	if expiry.Authority {
		what, next = "the CA that signed "+what, expiry.Next()
	}
	sh.WarnOnce(fmt.Sprintf("%s expires on %s: %s", what, expiry.At.UTC().Format(time.RFC3339), next))
}

// FollowRenewals returns the configuration for dialling any node. It reads the files again when the
// certificate nears its end, so that a command may run for longer than a short certificate lasts.
func FollowRenewals(source *pki.Source, protocol string) *tls.Config {
	conf := source.DialNodeAcrossReloads(protocol, wire.NoNode)
	current := conf.GetClientCertificate
	conf.GetClientCertificate = func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
		if time.Now().After(certlife.Of(source.Current().Certificate.Leaf).Recheck()) {
			_ = source.Reload() // If the files are refused, the old certificate serves to its end.
		}
		return current(request)
	}
	return conf
}
