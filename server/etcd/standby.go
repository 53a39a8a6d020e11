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
	"flotilla/internal/format/mvccwire"
	"flotilla/quictransport/pki"
	"flotilla/server/internal/dryrun"
	"flotilla/server/link/source"
)

// This file has the etcd port's part in a standby, which is a cluster that keeps a copy of every
// keyspace of a source cluster (server/link/DESIGN.md#standby-clusters).
//
//   - At the source, the standby uses one certificate to read all keyspaces. It names the keyspace
//     in the gRPC path of each call.
//   - At the standby, a keyspace accepts the client certificates that the source has issued for it.
//     The source's CA is called an issuer of that keyspace.

// cutKeyspace splits a gRPC path of the form /keyspace/NAME/SERVICE/METHOD into the keyspace NAME
// and the method /SERVICE/METHOD. It returns any other path unchanged, as the method.
func cutKeyspace(path string) (keyspace, method string) {
	rest, found := strings.CutPrefix(path, source.KeyspacePath)
	if end := strings.IndexByte(rest, '/'); found && end > 0 {
		return rest[:end], rest[end:]
	}
	return "", path
}

// describeSite serves ops.SiteMethod, with which a standby asks its source for a description of the
// source cluster (an ops.Site). known is the digest of the description that the standby already
// has. Only certificates that may read every keyspace may call it.
func (c *call) describeSite(known []byte) (encoded, error) {
	if rights := c.conn.rights; rights.Scope != pki.ScopeStandby && rights.Scope != pki.ScopeCluster {
		return nil, status.Error(codes.PermissionDenied, "flotilla: a standby needs a certificate of `flotilla cert client --role standby`, from this cluster's CA")
	}
	site, err := retry(c, c.server.cfg.requestTimeout(), func(ctx context.Context) (*ops.Site, error) {
		return dryrun.Site(ctx, c.server.host, c.server.Port(), known)
	})
	if flotilla.CodeOf(err) == flotilla.CodeConflict { // this cluster's upgrade is not finalized
		return nil, status.Error(codes.FailedPrecondition, "flotilla: "+err.Error())
	} else if err != nil {
		return nil, err
	}
	return encoded{site.Encode()}, nil
}

// Port describes this node's etcd port as clients see it: its security, its limits and its
// certificates. It is exported for flotilla's own packages.
func (s *Server) Port() ops.Port {
	p := ops.Port{Serves: true, TLS: !s.cfg.Plain, Passwords: s.cfg.Passwords || s.cfg.UnsafePlain}
	p.RequestBytes = int64(s.cfg.Limits.RequestBytes)
	p.TxnOps = int64(s.cfg.Limits.TxnOps)
	if s.cfg.Plain {
		return p
	}
	// Clients are shown the node's certificate, unless one is configured for this port. Single
	// keyspaces may also have server certificates of their own.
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

// standbyMayCall reports whether a certificate with the role standby may call m, although m is
// closed to other read-only certificates. The only such method is the one that renews leases.
func standbyMayCall(m *method) bool { return m.name == pb.Lease_LeaseKeepAlive_FullMethodName }

// standbyMayWrite reports whether a certificate with the role standby may propose a command. It may
// propose only the two kinds that a standby needs to take over a keyspace:
//   - An alarm command raises or lifts the alarm that stops the keyspace's writes at the source.
//   - A renewal keeps a lease alive before that alarm is raised.
func standbyMayWrite(op mvccwire.Op) bool {
	return op == mvccwire.OpAlarm || op == mvccwire.OpLeaseRenew
}

// identifyByIssuer authenticates a client whose certificate comes from another cluster. name and
// rights are what the certificate claims, including a keyspace. If one of that keyspace's issuers
// has signed the certificate, identifyByIssuer records the issuer and the rights in c, and
// returns true.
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

// lostIssuer reports whether the connection was authenticated through an issuer that has since been
// removed from its keyspace. That is also so if the keyspace was deleted and created again, because
// a new keyspace has no issuers.
func (c *conn) lostIssuer(view *catalog.View) bool {
	return c.credential.issuer.CA != "" && !slices.Contains(view.Issuers(c.rights.Keyspace), c.credential.issuer)
}

// endsWithIssuer returns the time at which the client's certificate stops being valid. That is end,
// the certificate's own expiry, unless it was accepted through an issuer whose CA expires earlier.
func (c *conn) endsWithIssuer(end time.Time) time.Time {
	if ca := c.credential.issuerEnds; !ca.IsZero() && ca.Before(end) {
		return ca
	}
	return end
}
