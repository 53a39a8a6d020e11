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

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/raft/wire"
	"flotilla/server/audit"
	"flotilla/server/survey"
)

// audited says how an operation appears in the audit log. One that the tables below lack appears by its number, without arguments.
type audited struct {
	// action is the command that asks for it.
	action string
	// target returns what it names besides a keyspace, a node or a group. It may be nil. It must return no secret.
	target func(*task) string
	// kind is audit.Admin if it is empty.
	kind audit.Kind
	// quiet marks an operation that changes nothing and shows no data. Only its refusal is logged.
	quiet bool
}

var auditedAdmin = map[protocol.AdminOp]audited{
	protocol.OpAddNode:          {action: "member add", target: adminText},
	protocol.OpRemoveNode:       {action: "member remove"},
	protocol.OpForceRemoveNode:  {action: "member remove --unsafe-force"},
	protocol.OpDrainNode:        {action: "member drain"},
	protocol.OpUndrainNode:      {action: "member drain --undo"},
	protocol.OpMoveNode:         {action: "member replace-address", target: adminText},
	protocol.OpJoinToken:        {action: "member token"},
	protocol.OpCreateGroup:      {action: "group create", target: adminText},
	protocol.OpDeleteGroup:      {action: "group delete"},
	protocol.OpForceDeleteGroup: {action: "group delete --unsafe-force"},
	protocol.OpTransfer:         {action: "group transfer"},
	protocol.OpSnapshot:         {action: "group snapshot"},
	protocol.OpSettings:         {action: "cluster get", quiet: true},
	protocol.OpSet:              {action: "cluster set", target: adminText},
	protocol.OpRevoke:           {action: "cert revoke", target: revocationText},
	protocol.OpUnrevoke:         {action: "cert unrevoke", target: revocationText},
	protocol.OpRevocations:      {action: "cert revoked", quiet: true},
}

var auditedKeyspace = map[protocol.KeyspaceOp]audited{
	protocol.KeyspaceCreate:            {action: "keyspace create"},
	protocol.KeyspaceList:              {action: "keyspace list", quiet: true},
	protocol.KeyspaceDelete:            {action: "keyspace delete"},
	protocol.KeyspaceForceDelete:       {action: "keyspace delete --unsafe-force"},
	protocol.KeyspaceDeleteRevoke:      {action: "keyspace delete --revoke"},
	protocol.KeyspaceForceDeleteRevoke: {action: "keyspace delete --revoke --unsafe-force"},
	protocol.KeyspaceQuota:             {action: "keyspace quota", target: func(t *task) string { return fmt.Sprint(t.keyspace.Quota, " bytes") }},
	protocol.KeyspaceImport:            {action: "keyspace import"},
	protocol.KeyspaceExport:            {action: "keyspace export", kind: audit.Export},
	protocol.KeyspaceTrust:             {action: "keyspace trust", target: trustedText},
	protocol.KeyspaceDistrust:          {action: "keyspace distrust", target: distrustedText},
	protocol.KeyspaceOpen:              {action: "keyspace open"},
	protocol.KeyspaceClose:             {action: "keyspace close"},
	protocol.KeyspaceAccess:            {action: "keyspace access", quiet: true},
	protocol.KeyspaceSettings:          {action: "keyspace get", quiet: true},
	protocol.KeyspaceSet:               {action: "keyspace set", target: func(t *task) string { return string(t.payload) }},
	protocol.KeyspaceRestore:           {action: "keyspace restore", target: restoredText},
	protocol.KeyspaceCopy:              {action: "keyspace copy", target: restoredText},
	protocol.KeyspaceRemains:           {action: "keyspace export --stale", kind: audit.Export},
	protocol.KeyspaceHash:              {action: "backup verify", quiet: true},
	protocol.KeyspaceBackupSettings:    {action: "backup show", quiet: true},
	protocol.KeyspaceShow:              {action: "keyspace show", quiet: true},
	protocol.KeyspaceSetBackup:         {action: "backup configure", target: backupText},
	protocol.KeyspaceSuspend:           {action: "keyspace suspend"},
	protocol.KeyspaceResume:            {action: "keyspace resume"},
}

func adminText(t *task) string { return t.admin.Text }

func revocationText(t *task) string {
	r, _ := revocationOf(t.admin) // the line has the error
	return strings.TrimSpace(r.String() + " " + r.Note)
}

// restoredText names the source of a copy. That of a restore is known only to the client, which reads the backup itself.
func restoredText(t *task) string {
	switch r, _ := protocol.ParseRestoring(t.payload); {
	case r.From != "" && r.Revision != 0:
		return fmt.Sprintf("from keyspace %s at revision %d", r.From, r.Revision)
	case r.From != "":
		return "from keyspace " + r.From
	case r.Replace:
		return "in place"
	}
	return "as a new keyspace"
}

// backupText says where a backup is to go. It leaves out what stands before an @, which may be a password in a refused URL.
func backupText(t *task) string {
	var b catalog.Backup
	if json.Unmarshal(t.payload, &b) != nil || b.IsZero() {
		return "none"
	}
	host := func(url string) string { return url[strings.LastIndex(url, "@")+1:] }
	return strings.TrimSpace(fmt.Sprintf("%.512s %.512s", host(b.To), host(b.Endpoint)))
}

// trustedText and distrustedText list fingerprints as `keyspace access` shows them.
func trustedText(t *task) string {
	var prints []string
	authorities, _ := x509.ParseCertificates(t.payload) // the line has the error
	for _, a := range authorities {
		prints = append(prints, fmt.Sprintf("%.8x", sha256.Sum256(a.Raw)))
	}
	return strings.Join(prints, " ")
}

func distrustedText(t *task) string {
	var prints []string
	for f := range slices.Chunk(t.payload, sha256.Size) {
		prints = append(prints, fmt.Sprintf("%.8x", f))
	}
	return cmp.Or(strings.Join(prints, " "), "all")
}

// auditedAs returns the row of a request.
func auditedAs(kind protocol.Kind, admin protocol.AdminOp, keyspace protocol.KeyspaceOp) (row audited) {
	switch kind {
	case protocol.KindAdmin:
		if row = auditedAdmin[admin]; row.action == "" {
			row.action = fmt.Sprint("admin operation ", uint8(admin))
		}
	case protocol.KindKeyspace:
		if row = auditedKeyspace[keyspace]; row.action == "" {
			row.action = fmt.Sprint("keyspace operation ", uint8(keyspace))
		}
	case protocol.KindExport:
		row = audited{action: "snapshot save", kind: audit.Export}
	default:
		row = audited{action: "kv", quiet: true}
	}
	return row
}

// audit logs a task that has ended with reply or err. Every request of the native protocol that is carried out passes here.
func (t *task) audit(reply *protocol.Reply, err *wire.Error) {
	s := t.conn.server
	if s.cfg.Audit == nil {
		return
	}
	row := auditedAs(t.kind, t.admin.Op, t.keyspace.Op)
	if row.quiet || row.kind == audit.Export && err != nil && err.Code == wire.CodeNotLeader { // the leader logs the next try
		return
	}
	e := audit.Event{Kind: cmp.Or(row.kind, audit.Admin), Action: row.action, Keyspace: t.keyspace.Name, Caller: t.conn.caller(), Outcome: audit.OK}
	var named []string
	if g := cmp.Or(t.group, reply.Group); g != 0 || t.kind == protocol.KindExport {
		named, e.Keyspace = append(named, "group "+g.String()), cmp.Or(e.Keyspace, s.view().NameOf(g))
	}
	if t.admin.Node != wire.NoNode {
		named = append(named, "node "+t.admin.Node.String())
	}
	if row.target != nil {
		named = append(named, row.target(t))
	}
	e.Target = strings.TrimSpace(strings.Join(named, " "))
	switch {
	case err != nil && err.Ambiguous():
		e.Outcome, e.Error = audit.Unknown, err.Error()
	case err != nil:
		e.Outcome, e.Error = audit.Failed, err.Error()
	case reply.Kind == protocol.ReplyKeyspace && reply.Outcome != protocol.OutcomeOK:
		e.Outcome, e.Error = audit.Failed, map[protocol.Outcome]string{
			protocol.OutcomeNotFound: "no such keyspace", protocol.OutcomeConflict: "the keyspace exists", protocol.OutcomeInvalid: "bad file",
		}[reply.Outcome]
	}
	s.cfg.Audit.Write(e)
}

func (c *clientConn) caller() audit.Caller {
	return audit.CallerOf("native", c.qc.RemoteAddr().String(), c.leaf, true)
}

// auditRefusal logs that the client lacks a right. The keyspace that it has named is left out, or a client could make up names to
// escape the limit on its lines.
func (c *clientConn) auditRefusal(action string, why *wire.Error) {
	if log := c.server.cfg.Audit; log != nil {
		log.Write(audit.Event{Kind: audit.Refusal, Action: action, Keyspace: c.rights.Keyspace, Caller: c.caller(), Outcome: audit.Refused, Error: why.Detail})
	}
}

// auditHTTP logs the refusal of an HTTP request. Its query and headers are left out, because they may hold a token.
func (s *Server) auditHTTP(r *http.Request, why string) {
	if s.cfg.Audit != nil {
		s.cfg.Audit.Write(audit.Event{
			Kind: audit.Refusal, Action: r.Method + " " + r.URL.EscapedPath(), Keyspace: rightsOf(r.TLS).Keyspace,
			Caller: audit.CallerOf("http", r.RemoteAddr, leafOf(r.TLS), true), Outcome: audit.Refused, Error: why,
		})
	}
}

// auditFindings warns if this node does not log what it is meant to.
func (s *Server) auditFindings(self wire.NodeID) []protocol.Finding {
	f := protocol.Finding{Level: protocol.LevelWarning, Node: self}
	if err := s.cfg.Audit.Err(); err != nil {
		f.Code, f.Text = "audit_failing", fmt.Sprintf("node %d cannot write its audit log: %v", self, err)
		f.Next = "check the disk of --audit-log; the node goes on serving, and counts the lines that it loses"
		return []protocol.Finding{f}
	}
	var asking []string
	for g := range s.view().Live() {
		if s.cfg.Audit == nil && g.Wishes.AuditWrites {
			asking = append(asking, g.Name)
		}
	}
	if len(asking) == 0 {
		return nil
	}
	f.Code, f.Text = "audit_off", fmt.Sprintf("node %d has no audit log for the writes of %s", self, survey.Names("keyspace", asking))
	f.Next = "start it with --audit-log DIR"
	return []protocol.Finding{f}
}
