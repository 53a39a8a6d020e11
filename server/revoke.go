package server

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/carry"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/advice"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/host/steward"
	"flotilla/internal/inside"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// This file denies access at the native port and at HTTP to callers whose certificate is revoked,
// and has the operations that manage revocations. The certificate of a removed node counts as
// revoked.
//
// Revocations are stored in the catalog, and each node checks certificates against its own copy. A
// node that is cut off from the cluster cannot know of new revocations. So s.contact keeps
// confirming that the catalog is current. If that has failed for too long, the node has "lost
// contact", and stops serving data (catalog/DESIGN.md#revocations).

// watchAccess starts the two goroutines that lock out callers who have lost their access. One keeps
// confirming that the catalog is current, and the other closes the connections whose certificates
// have been revoked.
func (s *Server) watchAccess(host *flotilla.Host) {
	s.contact = &certauth.Contact{
		Limit: s.cfg.CutOffAfter,
		CatchUp: func(ctx context.Context) error {
			return inside.CatchUp(ctx, host, catalogsync.ModeForCutOff(s.cfg.CutOffAfter))
		},
	}
	// A node is provisional if it has started without a leader of group 0, and has not heard from
	// one since. Such a node must not serve for another CutOffAfter just because it was restarted.
	s.contact.Provisional = host.Provisional
	s.goroutines.Go(func() { s.contact.Run(s.ctx) })
	s.goroutines.Go(func() {
		// Whenever the cluster's revocations or other access settings change, or a node is removed,
		// check the open connections again.
		var checked catalog.Access
		checkedRemoved := 0
		for view := range host.Topology(s.ctx) {
			now, removed := view.ClusterAccess(), certauth.CountRemoved(view)
			if !now.Equal(checked) || removed != checkedRemoved {
				checked, checkedRemoved = now, removed
				s.disconnectRevoked()
			}
		}
	})
}

// disconnectRevoked closes the open connections whose certificate (c.leaf) is revoked.
func (s *Server) disconnectRevoked() {
	s.mu.Lock()
	conns := slices.Collect(maps.Keys(s.mu.conns))
	s.mu.Unlock()
	for _, c := range conns {
		if err := certauth.CheckClient(s.view(), c.leaf); err != nil {
			// reject blocks until the connection's own goroutine has noticed the close, so it runs
			// in the background.
			s.goroutines.Go(func() { c.reject(err.Error()) })
		}
	}
}

// rejectIfRevoked closes the connection if the client's certificate is revoked, and reports whether
// it is.
func (c *clientConn) rejectIfRevoked() bool {
	err := certauth.CheckClient(c.server.view(), c.leaf)
	if err != nil {
		c.reject(err.Error())
	}
	return err != nil
}

// reject closes the connection of a client that may not use the port.
func (c *clientConn) reject(why string) {
	c.rejectOnce.Do(func() {
		refusal := &wire.Error{Code: wire.CodeForbidden, Detail: why}
		c.server.metrics.countRequest(refusal)
		c.auditRefusal("connect", refusal)
		c.close(&closeReason{code: protocol.CloseForbidden, text: why})
	})
}

// leafOf returns the caller's own certificate, or nil. state is nil without TLS.
func leafOf(state *tls.ConnectionState) *x509.Certificate {
	if state == nil || len(state.PeerCertificates) == 0 {
		return nil
	}
	return state.PeerCertificates[0]
}

// permitCertificate refuses an HTTP request whose certificate was revoked, or has expired since the
// handshake.
func (s *Server) permitCertificate(r *http.Request) *wire.Error {
	leaf := leafOf(r.TLS)
	err := certauth.CheckClient(s.view(), leaf)
	if leaf != nil && !leaf.NotAfter.IsZero() && time.Now().After(leaf.NotAfter) {
		err = certauth.ExpiredError(leaf.NotAfter)
	}
	if err != nil {
		return &wire.Error{Code: wire.CodeForbidden, Detail: err.Error()}
	}
	return nil
}

// requireContact refuses a request for data at a node that has been out of contact with the cluster
// for too long.
func (s *Server) requireContact() *wire.Error {
	if err := s.contact.Err(); err != nil {
		return &wire.Error{Code: wire.CodeNoLeader, Detail: err.Error()}
	}
	return nil
}

// needsContact reports whether q must be refused at a node that has lost contact
// (Server.requireContact). There are two exemptions:
//   - Requests for the status, because an operator needs to diagnose such a node. These include the
//     administrative operations that need only the right ops.StatusReaders.
//   - Administrative requests and exports of a caller with all rights, who may have to rescue the
//     node's data. This also exempts that caller's changes of the cluster, which does no harm,
//     because they fail at such a node anyway.
func (c *clientConn) needsContact(q *protocol.Request) bool {
	switch q.Kind {
	case protocol.KindStatus, protocol.KindReport, protocol.KindSurvey, protocol.KindRoutes:
		return false
	case protocol.KindAdmin, protocol.KindKeyspace, protocol.KindCommand:
		return !c.rights.All() && q.Op().Rights != ops.StatusReaders
	case protocol.KindExport:
		return !c.rights.All()
	}
	return true
}

// showsData reports whether the HTTP request r must be refused at a node that has lost contact.
// That is so for all of the API except the status.
func showsData(r *http.Request) bool {
	return strings.HasPrefix(r.URL.Path, "/v1/") && r.URL.Path != "/v1/status"
}

// revocationOf reads the argument of OpRevoke or OpUnrevoke.
func revocationOf(a protocol.Admin) (catalog.Revocation, error) {
	encoded, err := base64.StdEncoding.DecodeString(a.Text)
	list, malformed := certauth.DecodeRevocations(encoded)
	if err == nil && malformed == nil && len(list) == 1 {
		return list[0], nil
	}
	return catalog.Revocation{}, badRequest("the revocation cannot be read")
}

// changeRevocation returns the handler for OpRevoke or OpUnrevoke. change is the method of Admin
// that the handler calls with the request's revocation.
func changeRevocation(change func(*steward.Admin, context.Context, catalog.Revocation) error) adminFunc {
	return func(ctx context.Context, host *flotilla.Host, a protocol.Admin) (wire.GroupID, string, error) {
		r, err := revocationOf(a)
		if err != nil {
			return 0, "", err
		}
		return 0, "", change(inside.Admin(host), ctx, r)
	}
}

// repeatRevocation revokes a keyspace's certificates again, for a revocation that was read from a
// backup. It keeps the original time q.At, so certificates that were issued later stay valid.
func repeatRevocation(ctx context.Context, t *task, q ops.RevocationRequest) (ops.None, error) {
	r := catalog.Revocation{
		Kind:  catalog.RevokedKeyspace,
		Name:  q.Keyspace,
		At:    q.At,
		Until: min(q.Until, wire.MaxNumber),
	}
	return ops.None{}, t.host().Admin().RepeatRevocation(ctx, r)
}

// revokesItself reports whether the administrative request t would revoke the certificate of its
// own caller. That caller would be disconnected before it got the answer.
func (t *task) revokesItself() bool {
	if t.admin.Op != protocol.OpRevoke || t.conn.leaf == nil {
		return false
	}
	r, err := revocationOf(t.admin)
	return err == nil && r.String() == certauth.RevocationOf(t.conn.leaf).String()
}

// listRevocations returns the cluster's revocations. Abridge cuts the list to the length that a
// reply can hold.
func listRevocations(ctx context.Context, t *task) (protocol.Reply, *wire.Error) {
	var list []catalog.Revocation
	var err error
	// If the request's text is "only NAME...", the revocations of deleted keyspaces may be left
	// out, except for the named ones.
	if words := strings.Fields(t.admin.Text); len(words) > 0 && words[0] == "only" {
		list, err = t.host().Admin().RevocationsInUse(ctx, words[1:]...)
	} else {
		list, err = t.host().Admin().Revocations(ctx)
	}
	if err != nil {
		return protocol.Reply{}, withCauseAsDetail(queryError(wire.MetadataGroup, err))
	}
	return protocol.Reply{
		Kind:  protocol.ReplyAccess,
		Value: certauth.EncodeRevocations(certauth.Abridge(t.host().View(), list)...),
	}, nil
}

// listRevokedNames returns the next part of the catalog's list of revoked names, after the name
// q.After. More tells the client to ask again.
func listRevokedNames(ctx context.Context, t *task, q ops.RevokedNamesRequest) (ops.RevokedNames, error) {
	if err := inside.CatchUp(ctx, t.host().Host, catalogsync.BestEffort); err != nil {
		return ops.RevokedNames{}, err
	}
	// The names are stored in pages. Begin with the page of q.After, and take pages until they fill
	// a quarter of a reply.
	pages := t.host().View().ClusterAccess().RevokedNames.From(q.After)
	n := 0
	for size := 0; n < len(pages) && size < ops.MaxReplyBytes/4; n++ {
		size += len(pages[n])
	}
	return ops.RevokedNames{
		Pages: pages[:n],
		More:  n < len(pages),
		Now:   uint64(time.Now().Unix()),
	}, nil
}

// confirmCatalog brings this node's catalog up to date, and returns the nodes that do not confirm
// that their catalog is as new. Strict makes it fail if group 0 has no leader. Without a leader,
// the newest change may be known only to nodes that are out of reach.
func confirmCatalog(ctx context.Context, t *task, _ ops.None) (ops.Confirmation, error) {
	if err := inside.CatchUp(ctx, t.host().Host, catalogsync.Strict); err != nil {
		return ops.Confirmation{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	return ops.Confirmation{Unconfirmed: catalogsync.Unconfirmed(ctx, t.host(), t.host().View())}, nil
}

// accessFindings returns the warnings about access for the cluster's status. They report:
//   - the keyspaces that are suspended;
//   - the protections that a restore of the cluster has not brought back (carry.Reports);
//   - that this node has stopped serving, because it has lost contact with the cluster.
func (s *Server) accessFindings(self wire.NodeID, keyspaces []protocol.KeyspaceStatus) (list []protocol.Finding) {
	// A survey knows all links, and refines the advice.
	list = advice.Suspensions(s.view(), keyspaces)
	for _, r := range carry.Reports(s.view()) {
		list = append(list, emit.Finding(findings.ProtectionMissing, r.Text, r.Next))
	}
	if s.contact.Err() != nil {
		list = append(list, emit.OnNode(self, findings.NodeCutOff,
			phrase.Of("node %d refuses clients, because it has had no contact with the cluster for too long", self),
			phrase.Next("restore_contact", "bring other nodes back, or check its network and disk; to serve regardless, restart it with --cut-off-after 0")))
	}
	return list
}
