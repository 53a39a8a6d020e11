// Package audit writes a node's audit log: who did what, from where, and with what outcome.
// docs/reference/access.md describes its lines.
//
// Log.Write never blocks, so a disk that hangs or is full delays no request. Events that cannot be
// queued or written are dropped and counted, and a later line gives the count. The log has three
// files, each with its own queue and rotation. So a client that causes many events cannot displace
// the record of an administrator's changes. Give one Log to both servers of a node:
//
//	log, err := audit.Open("/var/log/flotilla", audit.Options{})
//	node, err := server.Open(ctx, cfg, server.Config{Audit: log})
//	port, err := etcd.Serve(listener, keyspaces, etcd.Config{Audit: log})
package audit

import (
	"crypto/x509"
	"net"
	"strings"

	"flotilla/quictransport/pki"
)

// Kind is the category of an Event. It determines the file to which the event is written.
type Kind string

// The kinds.
const (
	// Admin is an administrator's change. It goes to admin.jsonl.
	Admin Kind = "admin"
	// Login, Users, Export and Refusal go to access.jsonl. Users is a change of a keyspace's users
	// or roles.
	Login   Kind = "login"
	Users   Kind = "users"
	Export  Kind = "export"
	Refusal Kind = "refusal"
	// Write is a write to a keyspace whose settings ask for its writes to be audited. It goes to
	// writes.jsonl.
	Write Kind = "write"
)

// The outcomes of an Event.
const (
	OK = "ok"
	// Refused says that the caller lacked the right, and Failed that there was no effect for
	// another reason.
	Refused = "refused"
	Failed  = "failed"
	// Unknown says that the request may or may not have had its effect.
	Unknown = "unknown"
)

// Event is one line of the log. It must never contain a stored value, a password or a token.
type Event struct {
	Kind Kind `json:"event"`
	// Action is what was asked for, such as "keyspace delete" or "UserAdd".
	Action   string `json:"action"`
	Keyspace string `json:"keyspace,omitempty"`
	// Target is the object of the action, if there is one besides the keyspace.
	Target string `json:"target,omitempty"`
	// Keys are the keys that a write changes, and Revision is the keyspace's revision after
	// the write.
	Keys     []Key `json:"keys,omitempty"`
	Revision int64 `json:"revision,omitempty"`
	Caller
	Outcome string `json:"outcome"`
	Error   string `json:"error,omitempty"`
}

// Key is a key that is put, or a key or a range that is deleted.
type Key struct {
	Op  string `json:"op"`
	Key string `json:"key"`
	End string `json:"end,omitempty"`
}

// Caller says who has asked, and from where.
type Caller struct {
	// Port is "native", "http" or "etcd". From is the client's address.
	Port string `json:"port"`
	From string `json:"from"`
	// Role comes from the caller's certificate. For a client's certificate from the cluster's CA,
	// it is the rights in it, as pki.Rights.String formats them. For a node's certificate it is
	// "node N". It is "foreign" for any other certificate, and "none" without one. Serial is the
	// certificate's serial number. Subject is set only for a foreign certificate.
	Role    string `json:"role"`
	Serial  string `json:"serial,omitempty"`
	Subject string `json:"subject,omitempty"`
	// User is the name under which the caller has logged in at the etcd port.
	User string `json:"user,omitempty"`
}

// CallerOf returns the caller that has presented cert, which may be nil. own says that the
// cluster's CA has signed cert. Without that, the role that cert claims is not trusted.
func CallerOf(port, from string, cert *x509.Certificate, own bool) Caller {
	c := Caller{Port: port, From: from, Role: "none"}
	if cert == nil {
		return c
	}
	c.Role, c.Serial = "foreign", cert.SerialNumber.Text(16)
	switch name, rights, err := pki.RightsOf(cert); {
	case err != nil || !own:
		c.Subject = cert.Subject.String()
	case name.Role == pki.RoleNode:
		c.Role = "node " + name.Node.String()
	default:
		c.Role = rights.String()
	}
	return c
}

// handshakeAction is the action of a refused handshake.
const handshakeAction = "handshake"

// HandshakeFailed logs a failed TLS handshake at a listener of package pki, if the listener has
// refused the caller's certificate. Other failures are not refusals, and are not logged. They come
// from port scans, health checks, and callers that do not trust this node.
func (l *Log) HandshakeFailed(port string, from net.Addr, why error) {
	// shown is the refused certificate. It has not been accepted, so CallerOf must not trust it.
	if shown := pki.RefusedCertificate(why); shown != nil {
		l.Write(Event{
			Kind:    Refusal,
			Action:  handshakeAction,
			Caller:  CallerOf(port, from.String(), shown, false),
			Outcome: Refused,
			Error:   why.Error(),
		})
	}
}

// maxText is the length in bytes to which each text of an Event is cut, because clients choose most
// of those texts.
const maxText = 512

func (e *Event) cutTexts() {
	for _, text := range []*string{&e.Action, &e.Keyspace, &e.Target, &e.Serial, &e.Subject, &e.User, &e.Error} {
		if len(*text) > maxText {
			*text = strings.ToValidUTF8((*text)[:maxText], "") + "..."
		}
	}
}
