package server

import (
	"cmp"
	"crypto/sha256"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/format/kvwire"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
	"flotilla/server/audit"
)

// This file writes the server's lines of the audit log, which records who has administered the
// cluster, exported data, or been refused.
//
// A task is one request of the native protocol, which is the one that package client speaks.
// task.audit writes the line for a task once it has ended. It skips the requests that are marked
// ops.Quiet: those for keys, and the operations that change nothing and export no data. A task has
// its request in t.admin or t.keyspace, depending on the kind of message, and any further argument
// in t.payload.
//
// quotaText and the other functions named ...Text each describe the arguments of one administrative
// operation for its line. The table named handlers assigns them to the operations. They ignore
// errors of parsing, because the operation fails with the same error, and the line shows that
// failure.

func quotaText(t *task) string { return fmt.Sprint(t.keyspace.Quota, " bytes") }

func payloadText(t *task) string { return string(t.payload) }

func adminText(t *task) string { return t.admin.Text }

func revocationText(t *task) string {
	r, _ := revocationOf(t.admin)
	return strings.TrimSpace(r.String() + " " + r.Note)
}

// restoredText describes a request that restores or copies a keyspace. For a copy, it names the
// original keyspace. For a restore it cannot name the backup, because only the client reads that.
func restoredText(t *task) string {
	switch r, _ := protocol.ParseRestoring(t.payload); {
	case r.From != "" && r.Revision != 0:
		return fmt.Sprintf("from keyspace %s at revision %d", r.From, r.Revision)
	case r.From != "":
		return "from keyspace " + r.From
	case r.Replace && (r.SavedUsers || r.Provenance.OtherTenant):
		return "in place, with the saved users"
	case r.Replace:
		return "in place"
	}
	return "as a new keyspace"
}

// backupText returns the URL and the endpoint to which a backup is to go. It leaves out everything
// up to an @. A URL with a password there is refused, but the attempt is logged, and must not
// reveal the password.
func backupText(t *task) string {
	var b ops.BackupChange
	if json.Unmarshal(t.payload, &b) != nil || b.IsZero() {
		if b.Force {
			return "none, by force"
		}
		return "none"
	}
	// Without an @, LastIndex gives -1 and the whole URL is kept.
	afterUserinfo := func(url string) string { return url[strings.LastIndex(url, "@")+1:] }
	return strings.TrimSpace(fmt.Sprintf("%.512s %.512s", afterUserinfo(b.To), afterUserinfo(b.Endpoint)))
}

// trustedText lists the fingerprints of the CAs that a request asks a keyspace to trust, as
// `keyspace access` shows them.
func trustedText(t *task) string {
	var fingerprints []string
	authorities, _ := x509.ParseCertificates(t.payload)
	for _, a := range authorities {
		fingerprints = append(fingerprints, fmt.Sprintf("%.8x", sha256.Sum256(a.Raw)))
	}
	return strings.Join(fingerprints, " ")
}

// distrustedText is like trustedText for the CAs to distrust. The payload has their SHA-256 sums,
// and an empty one means all CAs.
func distrustedText(t *task) string {
	var fingerprints []string
	for f := range slices.Chunk(t.payload, sha256.Size) {
		fingerprints = append(fingerprints, fmt.Sprintf("%.8x", f))
	}
	return cmp.Or(strings.Join(fingerprints, " "), "all")
}

// auditedAs returns an Op whose fields Name and Audit say how a request of the given kind is
// logged. op is the request's administrative operation, or nil if it is none.
func auditedAs(kind protocol.Kind, op *ops.Op) ops.Op {
	switch {
	case op != nil:
		return *op
	case kind == protocol.KindExport:
		return ops.Op{Name: "snapshot save", Audit: ops.LogExport}
	}
	return ops.Op{Name: "kv", Audit: ops.Quiet}
}

// audit writes the audit line of a task that has ended with reply or err. Every request of the
// native protocol that is carried out passes here.
func (t *task) audit(reply *protocol.Reply, err *wire.Error) {
	s := t.conn.server
	if s.cfg.Audit == nil {
		return
	}

	op := auditedAs(t.kind, t.op)
	// Write no line for a quiet request, nor for an export that this node redirects to the leader,
	// which logs it.
	if op.Audit == ops.Quiet || (op.Audit == ops.LogExport && err != nil && err.Code == wire.CodeNotLeader) {
		return
	}

	e := audit.Event{
		Kind:     audit.Admin,
		Action:   op.Name,
		Keyspace: t.keyspace.Name,
		Caller:   t.conn.caller(),
	}
	if op.Audit == ops.LogExport {
		e.Kind = audit.Export
	}

	// targets lists what the request was aimed at. The group comes from the request, or from the
	// reply if the request has created it. The id 0 means that there is no group, except in an
	// export, which may really be of group 0.
	var targets []string
	if g := cmp.Or(t.group, reply.Group); g != 0 || t.kind == protocol.KindExport {
		targets = append(targets, "group "+g.String())
		e.Keyspace = cmp.Or(e.Keyspace, s.view().NameOf(g))
	}
	if t.admin.Node != wire.NoNode {
		targets = append(targets, "node "+t.admin.Node.String())
	}
	keyspace, target := t.auditSubject()
	targets = append(targets, target)
	e.Keyspace = cmp.Or(e.Keyspace, keyspace)

	e.Target = strings.TrimSpace(strings.Join(targets, " "))
	e.Outcome, e.Error = t.auditOutcome(reply, err)
	s.cfg.Audit.Write(e)
}

// auditSubject returns the keyspace and the arguments of the request, as the audit log shows them.
func (t *task) auditSubject() (keyspace, target string) {
	if t.op.Subject != nil {
		return t.op.Subject(t.payload)
	}
	if subject := t.conn.server.handlerOf(t.op).auditSubject; subject != nil {
		return subject(t)
	}
	return "", ""
}

// auditOutcome returns the outcome and the error's text for a task that has ended with reply
// or err.
func (t *task) auditOutcome(reply *protocol.Reply, err *wire.Error) (outcome, errorText string) {
	hasOutcome := reply.Kind == protocol.ReplyKeyspace || reply.Kind == protocol.ReplyCommand
	switch {
	case err != nil && err.Ambiguous():
		return audit.Unknown, err.Error()
	case err != nil:
		return audit.Failed, err.Error()
	case t.failure != nil:
		// The operation has returned no error, but its reply describes a failure.
		return audit.Failed, t.failure.Error()
	case reply.Kind == protocol.ReplyCommand && reply.Outcome == kvwire.Invalid:
		// A node gives this reply if it is too old to understand the request.
		return audit.Failed, ops.ErrNewerRequest.Error()
	case hasOutcome && reply.Outcome != kvwire.OK:
		return audit.Failed, outcomeTexts[reply.Outcome]
	}
	return audit.OK, ""
}

// outcomeTexts are the errors that the audit log shows for the outcomes of a reply.
var outcomeTexts = map[kvwire.Outcome]string{
	kvwire.NotFound: "no such keyspace",
	kvwire.Conflict: "the keyspace exists",
	kvwire.Invalid:  "bad file",
}

func (c *clientConn) caller() audit.Caller {
	// The last argument says that the cluster's own CA has signed c.leaf, the client's certificate.
	// So the role that the certificate states can be believed.
	return audit.CallerOf("native", c.qc.RemoteAddr().String(), c.leaf, true)
}

// auditRefusal logs that the client lacks a right. The line has the keyspace of the client's
// certificate, not the one that the request has named. The log limits the rate of lines for each
// keyspace, so a client could otherwise escape that limit by making up names.
func (c *clientConn) auditRefusal(action string, why *wire.Error) {
	if log := c.server.cfg.Audit; log != nil {
		log.Write(audit.Event{
			Kind:     audit.Refusal,
			Action:   action,
			Keyspace: c.rights.Keyspace,
			Caller:   c.caller(),
			Outcome:  audit.Refused,
			Error:    why.Detail,
		})
	}
}

// auditHTTPRefusal logs the refusal of an HTTP request. Its query and headers are left out, because
// they may hold a token.
func (s *Server) auditHTTPRefusal(r *http.Request, why string) {
	if s.cfg.Audit != nil {
		s.cfg.Audit.Write(audit.Event{
			Kind:     audit.Refusal,
			Action:   r.Method + " " + r.URL.EscapedPath(),
			Keyspace: rightsOf(r.TLS).Keyspace,
			Caller:   audit.CallerOf("http", r.RemoteAddr, leafOf(r.TLS), true),
			Outcome:  audit.Refused,
			Error:    why,
		})
	}
}

// auditFindings returns a warning for the status if this node cannot write its audit log, or has
// none although a keyspace needs one.
func (s *Server) auditFindings(self wire.NodeID) []protocol.Finding {
	if err := s.cfg.Audit.Err(); err != nil {
		return []protocol.Finding{
			emit.OnNode(self, findings.AuditFailing, phrase.Of("node %d cannot write its audit log: %v", self, err),
				phrase.Next("check_disk", "check the disk of --audit-log; the node keeps serving, and counts the lines that it loses")),
		}
	}

	// If the node has no audit log, warn about the keyspaces whose settings ask for their
	// writes to be audited.
	var asking []string
	for g := range s.view().Live() {
		if s.cfg.Audit == nil && g.Settings.AuditWrites {
			asking = append(asking, g.Name)
		}
	}
	if len(asking) == 0 {
		return nil
	}
	text := phrase.Of("node %d has no audit log for the writes of %s", self, phrase.Keyspaces(asking))
	next := phrase.Next("turn_on", "start it with --audit-log DIR")
	return []protocol.Finding{emit.OnNode(self, findings.AuditOff, text, next)}
}
