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
	"flotilla/internal/host/bootstrap"
	"flotilla/quictransport"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// Certify trades a join token for the node's certificate, and writes the certificate and its key to
// tlsDir. It does nothing if tlsDir has a certificate already.
//
// A new node joins in two steps. It has no certificate at first, so Certify generates a key, and
// sends a member a request to sign it, with the token's secret as proof that it may join. Enter
// then uses the resulting certificate to be admitted to the cluster. The two steps connect with
// different credentials. So each sets j.Ask, the function that sends a request to a member.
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

	// key holds a new private key, and the request (CSR) for a certificate that is valid for host.
	key, err := pki.NewRequest(j.Cluster, j.Node, []string{host})
	if err != nil {
		return err
	}
	if u, err := url.Parse(j.EtcdAddr); err == nil && u.Hostname() != "" && u.Hostname() != host {
		// The etcd port has another host, so ask for a certificate that covers both. If that host
		// is not valid in a certificate, do without it, since it must not keep the node from
		// joining. The etcd port later warns that its host is missing from the certificate.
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

// Enter asks a member to admit the node. The reply has a copy of the catalog, and a base: the
// index, term and membership after which the node's log of group 0 begins.
//
// Enter first creates that log in store. It then writes the catalog c, in one transaction, so a
// crash leaves no half-joined node. Any logs from earlier attempts are deleted, because the cluster
// has admitted the data directory dir as a new, empty one.
func (j *Joiner) Enter(
	ctx context.Context,
	tls *pki.Source,
	store bootstrap.Logs,
	c *catalog.Catalog,
	dir string,
) (catalog.Identity, error) {
	j.askWithCertificate(tls)
	start, err := j.join(ctx)
	if err == nil {
		err = bootstrap.CreateBase(store, start.Base.Index, start.Base.Term, start.Base.Members)
	}
	if err == nil {
		err = c.Join(start.Identity, start.View)
	}
	if err != nil {
		// If this directory replaces one that the cluster has rejected, it has a marker file, which
		// makes the next start join again. Leave the file there, and let Unmark remove it only
		// after a success.
		return start.Identity, err
	}
	return start.Identity, bootstrap.Unmark(dir)
}

// Admit is Enter for a node that runs. It sends its requests with j.Ask, and leaves it to the
// caller to store the reply.
func (j *Joiner) Admit(ctx context.Context) (Start, error) { return j.join(ctx) }

// askWithCertificate sets j.Ask to a function that sends from the socket j.Conn, and authenticates
// with the node's certificate from tls.
func (j *Joiner) askWithCertificate(tls *pki.Source) {
	j.Ask = func(ctx context.Context, addr string, request []byte) ([]byte, error) {
		return quictransport.AskJoin(ctx, j.Conn, tls.DialNode(pki.JoinProtocol, wire.NoNode), addr, request)
	}
}
