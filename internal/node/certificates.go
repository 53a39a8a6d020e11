package node

import (
	"bytes"
	"cmp"
	"errors"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/util/phrase"
	"flotilla/quictransport/pki"
)

// ReloadCertificates reads all of the node's certificates from their files again, and logs the
// outcome. There are up to three sets of files:
//   - the node's own certificate, with the CAs that it trusts;
//   - the server certificate of the etcd port (--etcd-cert);
//   - the server certificates of single keyspaces (--etcd-cert-dir).
//
// If the files of one set are refused, its old certificates stay in use. The node's status then has
// a warning, a "finding", until a reload succeeds.
func (n *Node) ReloadCertificates() error {
	before := n.Host.TLS().Current()
	err := n.Host.TLS().Reload()
	if err != nil {
		n.log.Error("certificates not reloaded, the old ones stay", "error", err)
	} else {
		n.log.Info("certificates reloaded", "expires", n.Host.TLS().Current().Expires())
		n.compareTrust(before)
	}
	err = errors.Join(err, n.reloadEtcdCertificate(), n.reloadCertificateDir())
	n.warnOfEtcdCertificate()
	n.reloadFailed.Store(err != nil)
	return err
}

// compareTrust warns if a reload has replaced every trusted CA. before has the node's credentials
// from before the reload. Open connections survive a reload, so without the warning a wrong file
// would show only at the next restart of a peer. The reload is not refused, because replacing all
// CAs is right after a CA's key was stolen.
func (n *Node) compareTrust(before *pki.Credentials) {
	// formerTrust is set while the warning lasts, and has the CAs from before the reload that
	// caused it. Compare with those, so that the warning ends only when one of them is trusted
	// again. Two certificates are the same CA if they have the same key and subject.
	before = cmp.Or(n.formerTrust.Load(), before)
	for _, now := range n.Host.TLS().Current().CAs {
		for _, was := range before.CAs {
			if bytes.Equal(now.RawSubjectPublicKeyInfo, was.RawSubjectPublicKeyInfo) &&
				bytes.Equal(now.RawSubject, was.RawSubject) {
				n.formerTrust.Store(nil)
				return
			}
		}
	}
	n.formerTrust.Store(before)
	f := n.trustReplaced()
	n.log.Warn(f.Text, "next", f.Next)
}

// trustReplaced returns the warning of compareTrust.
func (n *Node) trustReplaced() protocol.Finding {
	return emit.OnNode(n.Host.NodeID(), findings.AuthoritiesReplaced,
		phrase.Of("a reload has replaced every CA that node %d trusted: nodes and clients of the old ones cannot connect to it again",
			n.Host.NodeID()),
		phrase.Next("restore_ca", "put the old CA back into its ca.crt; if you meant it, give all nodes and clients new certificates, then restart the node"))
}

func (n *Node) reloadEtcdCertificate() error {
	if n.etcdCert == nil {
		return nil
	}
	if err := n.etcdCert.Reload(); err != nil {
		n.log.Error("--etcd-cert not reloaded, the old one stays", "error", err)
		return err
	}
	n.log.Info("--etcd-cert reloaded", "expires", n.etcdCert.Current().Leaf.NotAfter)
	return nil
}

func (n *Node) reloadCertificateDir() (err error) {
	if s := n.Etcd(); s != nil {
		err = s.ReloadCertificateDir()
		if err != nil {
			n.log.Error("--etcd-cert-dir not reloaded, the old certificates stay", "error", err)
		}
	}
	return err
}

// warnOfEtcdCertificate logs any problems of the certificate that the etcd port presents to
// clients.
func (n *Node) warnOfEtcdCertificate() {
	if s := n.Etcd(); s != nil {
		for _, f := range s.Findings() {
			n.log.Warn(f.Text, "next", f.Next)
		}
	}
}
