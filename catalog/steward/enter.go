package steward

import (
	"context"
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"

	"flotilla/catalog"
	"flotilla/catalog/birth"
	"flotilla/quictransport"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// Entrance takes a new node into a cluster: first Certify, if it has no certificate, then Enter.
type Entrance struct {
	Joiner
	// Conn is the socket that the node will serve on. Requests are sent from it. The caller closes it.
	Conn net.PacketConn
}

// Certify trades a join token for a certificate and writes it to tlsDir. It does nothing if tlsDir has one.
func (e *Entrance) Certify(ctx context.Context, tlsDir, token string) error {
	if _, err := os.Stat(filepath.Join(tlsDir, pki.NodeFile)); !errors.Is(err, fs.ErrNotExist) {
		return nil // loading it will tell what is wrong with it
	}
	t, err := pki.ParseJoinToken(token)
	if err != nil {
		return err
	}
	host, _, err := net.SplitHostPort(e.Addr)
	if err != nil {
		return err
	}
	key, err := pki.NewRequest(e.Cluster, e.Node, []string{host})
	if err != nil {
		return err
	}
	e.Ask = func(ctx context.Context, addr string, request []byte) ([]byte, error) {
		return quictransport.AskJoin(ctx, e.Conn, t.TLS(e.Cluster), addr, request)
	}
	c, err := e.certify(ctx, t.Secret(), key.CSR)
	if err != nil {
		return err
	}
	return key.WriteDir(tlsDir, t, c.Certificate, c.Authority)
}

// Enter asks a member to admit the node. It then writes the log of group 0 and, last, the catalog in one transaction, so a crash
// leaves no half-joined node. Logs of earlier attempts are deleted, because the cluster counts them as lost.
func (e *Entrance) Enter(ctx context.Context, tls *pki.Source, store birth.Logs, c *catalog.Catalog, dir string) (catalog.Identity, error) {
	e.askAs(tls)
	start, err := e.join(ctx)
	if err == nil {
		err = birth.CreateBase(store, start.Base.Index, start.Base.Term, start.Base.Members)
	}
	if err != nil {
		return start.Identity, err
	}
	return start.Identity, errors.Join(c.Join(start.Identity, start.View), birth.Unmark(dir))
}

// askAs sets e.Ask to send from e.Conn with the node's certificate.
func (e *Entrance) askAs(tls *pki.Source) {
	e.Ask = func(ctx context.Context, addr string, request []byte) ([]byte, error) {
		return quictransport.AskJoin(ctx, e.Conn, tls.DialNode(pki.JoinProtocol, wire.NoNode), addr, request)
	}
}
