package node

import "errors"

// ReloadCertificates reads the node's certificate and that of its etcd port from their files again, and logs the outcome.
// A certificate whose files are refused stays as it was, and the node's status has a warning until a reload succeeds.
func (n *Node) ReloadCertificates() error {
	err := n.Host.TLS().Reload()
	if err != nil {
		n.log.Error("certificates not reloaded, the old ones stay", "error", err)
	} else {
		n.log.Info("certificates reloaded", "expires", n.Host.TLS().Current().Expires())
	}
	err = errors.Join(err, n.reloadEtcdCertificate())
	n.warnOfEtcdCertificate()
	n.reloadFailed.Store(err != nil)
	return err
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

// warnOfEtcdCertificate logs what is wrong with the certificate that the etcd port shows.
func (n *Node) warnOfEtcdCertificate() {
	if s := n.Etcd(); s != nil {
		for _, f := range s.Findings() {
			n.log.Warn(f.Text, "next", f.Next)
		}
	}
}
