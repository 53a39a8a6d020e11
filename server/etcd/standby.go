package etcd

import (
	"context"
	"crypto/x509"
	"maps"
	"slices"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/link/source"
	"flotilla/mvcc/mvccwire"
	"flotilla/quictransport/pki"
	"flotilla/server/internal/dryrun"
)

// This file has the port's part in a standby of a whole cluster (ADR 0048). At the source, one
// certificate reads what the cluster has, and names a keyspace in the path of each call. At the
// standby, a copy accepts the certificates that the source has issued for it.

// cutKeyspace splits the name of a gRPC method that begins with source.KeyspacePath and a keyspace.
// It returns any other unchanged.
func cutKeyspace(path string) (keyspace, method string) {
	rest, found := strings.CutPrefix(path, source.KeyspacePath)
	if end := strings.IndexByte(rest, '/'); found && end > 0 {
		return rest[:end], rest[end:]
	}
	return "", path
}

// describeSite serves ops.SiteMethod, to the certificates that may read every keyspace.
func (c *call) describeSite(known []byte) (encoded, error) {
	if rights := c.conn.rights; rights.Scope != pki.ScopeStandby && rights.Scope != pki.ScopeCluster {
		return nil, status.Error(codes.PermissionDenied, "flotilla: a standby needs a certificate of `flotilla cert client --role standby`, from this cluster's CA")
	}
	site, err := retry(c, c.server.cfg.requestTimeout(), func(ctx context.Context) (*ops.Site, error) {
		return dryrun.Site(ctx, c.server.host, c.server.Port(), known)
	})
	if flotilla.CodeOf(err) == flotilla.CodeConflict { // the upgrade is not finalized
		return nil, status.Error(codes.FailedPrecondition, "flotilla: "+err.Error())
	} else if err != nil {
		return nil, err
	}
	return encoded{site.Encode()}, nil
}

// Port says what clients find at this port. It is exported for flotilla's own packages.
func (s *Server) Port() ops.Port {
	p := ops.Port{Serves: true, TLS: !s.cfg.Plain, Passwords: s.cfg.Passwords || s.cfg.UnsafePlain}
	p.RequestBytes = int64(s.cfg.Limits.RequestBytes)
	p.TxnOps = int64(s.cfg.Limits.TxnOps)
	if s.cfg.Plain {
		return p
	}
	p.Chain, p.Names = s.host.TLS().Current().Certificate.Certificate, s.certifiedNames()
	if s.cfg.Certificate != nil {
		p.Chain = s.cfg.Certificate.Current().Certificate
	}
	if set := s.listener.keyspaceCerts.current.Load(); set != nil {
		p.OwnCertificates = slices.Sorted(maps.Keys(set.byKeyspace))
	}
	return p
}

func (c *conn) isStandby() bool { return c.rights.Scope == pki.ScopeStandby }

// standbyMayCall reports whether the role standby may call a method that is closed to read-only
// certificates.
func standbyMayCall(m *method) bool { return m.name == pb.Lease_LeaseKeepAlive_FullMethodName }

// standbyMayWrite reports whether a command is one that a switch needs: it raises or lifts a fence,
// or renews a lease before that.
func standbyMayWrite(command []byte) bool {
	op := mvccwire.Op(command[0])
	return op == mvccwire.OpAlarm || op == mvccwire.OpLeaseRenew
}

// identifyByIssuer sets the credential of a client whose certificate another cluster has issued for
// a keyspace, and reports whether that keyspace accepts it. name and rights are those that the
// certificate claims.
func (c *conn) identifyByIssuer(chain []*x509.Certificate, name pki.Name, rights pki.Rights) bool {
	for _, issuer := range c.listener.view().Issuers(rights.Keyspace) {
		ca, err := x509.ParseCertificate([]byte(issuer.CA))
		if err != nil || issuer.Cluster != name.Cluster || pki.VerifyClient(chain, ca) != nil {
			continue
		}
		c.credential = credential{kind: ownCertificate, issuer: issuer, issuerEnds: ca.NotAfter}
		c.rights = rights
		return true
	}
	return false
}

// lostIssuer reports whether the connection was let in by an issuer that its keyspace no longer
// has. A later keyspace of the same name starts without any.
func (c *conn) lostIssuer(view *catalog.View) bool {
	return c.credential.issuer.CA != "" && !slices.Contains(view.Issuers(c.rights.Keyspace), c.credential.issuer)
}

// endsWithIssuer returns the earlier of a certificate's end and that of its issuer, if it has one.
func (c *conn) endsWithIssuer(end time.Time) time.Time {
	if ca := c.credential.issuerEnds; !ca.IsZero() && ca.Before(end) {
		return ca
	}
	return end
}
