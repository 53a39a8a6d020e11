package steward

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"net/url"
	"os"
	"path/filepath"

	"flotilla/catalog"
	"flotilla/catalog/birth"
	"flotilla/quictransport"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// Certify trades a join token for a certificate and writes it to tlsDir. It does nothing if tlsDir
// has one.
func (j *Joiner) Certify(ctx context.Context, tlsDir, token string) error {
	if _, err := os.Stat(filepath.Join(tlsDir, pki.NodeFile)); !errors.Is(err, fs.ErrNotExist) {
		return nil // if the certificate is unusable, loading it will report that
	}
	t, err := pki.ParseJoinToken(token)
	if err != nil {
		return err
	}

	host, _, err := net.SplitHostPort(j.Addr)
	if err != nil {
		return err
	}

	key, err := pki.NewRequest(j.Cluster, j.Node, []string{host})
	if err != nil {
		return err
	}
	if u, err := url.Parse(j.EtcdAddr); err == nil && u.Hostname() != "" && u.Hostname() != host {
		// Ask for the etcd port's host too, if a certificate can have it. An invalid host must not
		// keep the node out; the etcd port warns if its host is missing from the certificate.
		if wider, err := pki.NewRequest(j.Cluster, j.Node, []string{host, u.Hostname()}); err == nil {
			key = wider
		}
	}

	j.Ask = func(ctx context.Context, addr string, request []byte) ([]byte, error) {
		return quictransport.AskJoin(ctx, j.Conn, t.TLS(j.Cluster), addr, request)
	}
	c, err := j.certify(ctx, t.Secret(), key.CSR)
	if err != nil {
		return err
	}
	return key.WriteDir(tlsDir, t, c.Certificate, c.Authority)
}

// Enter asks a member to admit the node. It then writes the log of group 0 and, last, the catalog
// in one transaction, so a crash leaves no half-joined node. Logs of earlier attempts are deleted,
// because the cluster counts them as lost.
func (j *Joiner) Enter(
	ctx context.Context,
	tls *pki.Source,
	store birth.Logs,
	c *catalog.Catalog,
	dir string,
) (catalog.Identity, error) {
	j.askAs(tls)
	start, err := j.join(ctx)
	if err == nil {
		err = birth.CreateBase(store, start.Base.Index, start.Base.Term, start.Base.Members)
	}
	if err == nil {
		err = c.Join(start.Identity, start.View)
	}
	if err != nil {
		// Leave the marker file of a directory that is being replaced, so that the next start
		// joins again.
		return start.Identity, err
	}
	return start.Identity, birth.Unmark(dir)
}

// askAs sets j.Ask to send from j.Conn with the node's certificate.
func (j *Joiner) askAs(tls *pki.Source) {
	j.Ask = func(ctx context.Context, addr string, request []byte) ([]byte, error) {
		return quictransport.AskJoin(ctx, j.Conn, tls.DialNode(pki.JoinProtocol, wire.NoNode), addr, request)
	}
}
