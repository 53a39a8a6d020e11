package server

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/quic-go/quic-go"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/kv"
	"flotilla/mvcc"
	"flotilla/quictransport/pki"
	"flotilla/quictransport/quictest"
	"flotilla/raft/wire"
	"flotilla/server/audit"
	"flotilla/server/keyspaces"
)

// auditedNode is a cluster of one real node with keyspaces and an audit log, on simulated time.
type auditedNode struct {
	*Service
	t       *testing.T
	ca      *pki.Authority
	net     *quictest.Network
	logDir  string
	logged  map[string]int // how many bytes of each file newEvents has read
	clients int
}

const auditedAddr = "127.0.0.1:7400"

func startAuditedNode(t *testing.T) *auditedNode {
	n := &auditedNode{
		t:      t,
		ca:     must[*pki.Authority](t)(pki.CreateCA("test")),
		net:    quictest.NewNetwork(time.Millisecond),
		logDir: t.TempDir(),
		logged: map[string]int{},
	}
	t.Cleanup(n.net.Close)
	bundle := must[*pki.Bundle](t)(n.ca.IssueNode("test", 1, nil, time.Hour))
	cfg := flotilla.Config{
		Dir:            t.TempDir(),
		NodeID:         1,
		Cluster:        "test",
		InitialCluster: map[wire.NodeID]string{1: auditedAddr},
		Conn:           n.net.Listen(t, auditedAddr),
		Groups:         1,
		NewMachine:     func(flotilla.GroupID) flotilla.StateMachine { return kv.New() },
		TLS:            pki.NewSource(must[*pki.Credentials](t)(bundle.Credentials())),
		Logger:         slog.New(slog.DiscardHandler),
	}
	spaces := must[*keyspaces.Node](t)(keyspaces.Open(&cfg, mvcc.Options{}))
	log := must[*audit.Log](t)(audit.Open(n.logDir, audit.Options{}))
	n.Service = must[*Service](t)(Open(t.Context(), cfg, Config{Audit: log}))
	spaces.Start(n.Host)
	t.Cleanup(func() { orFatal(t, errors.Join(n.Close(context.Background()), spaces.Close(), log.Close())) })
	<-n.Ready()
	return n
}

func (n *auditedNode) socket() net.PacketConn {
	n.clients++
	return n.net.Listen(n.t, simulatedClient(n.clients))
}

func (n *auditedNode) connect(rights pki.Rights) *rawConn {
	t, transport := n.t, &quic.Transport{Conn: n.socket()}
	t.Cleanup(func() { _ = transport.Close() })
	addr := net.UDPAddrFromAddrPort(netip.MustParseAddrPort(auditedAddr))
	qc := must[*quic.Conn](t)(transport.Dial(
		t.Context(),
		addr,
		restrictedClient(t, n.ca, rights, auditedAddr).TLS,
		&quic.Config{KeepAlivePeriod: time.Second, InitialPacketSize: 1200},
	))
	stream := must[*quic.Stream](t)(qc.OpenStreamSync(t.Context()))
	r := &rawConn{qc, stream, protocol.NewFrameReader(stream)}
	r.hello(t, protocol.Hello{Min: protocol.VersionMin, Max: protocol.VersionMin})
	return r
}

// newEvents returns what the audit log has gained since the last call.
func (n *auditedNode) newEvents() (lines string) {
	time.Sleep(2 * time.Second)
	for _, name := range []string{"admin.jsonl", "access.jsonl"} {
		text := must[[]byte](n.t)(os.ReadFile(filepath.Join(n.logDir, name)))
		for line := range strings.Lines(string(text[n.logged[name]:])) {
			var e audit.Event
			orFatal(n.t, json.Unmarshal([]byte(line), &e))
			lines += fmt.Sprintf("  audit: %s %q keyspace=%q target=%q %s\n",
				e.Kind, e.Action, e.Keyspace, e.Target, e.Outcome)
		}
		n.logged[name] = len(text)
	}
	return lines
}

// exchange sends q and describes its last reply. An export is kept in file, and an import is
// given that.
func (r *rawConn) exchange(t *testing.T, q protocol.Request, file *[]byte) string {
	r.send(t, request(q))
	for received := []byte(nil); ; {
		var p protocol.Reply
		orFatal(t, protocol.DecodeReply(must[[]byte](t)(r.frames.Next()), &p))
		switch {
		case p.Kind == protocol.ReplyExport:
			received = append(received, p.Value...)
			if q.Keyspace.Op == protocol.KeyspaceExport {
				*file = received
			}
		case p.More:
			r.send(t, request(protocol.Request{Kind: protocol.KindPiece, Value: *file}))
			r.send(t, request(protocol.Request{Kind: protocol.KindPiece}))
		case p.Err != nil:
			return p.Err.Code.String()
		default:
			return fmt.Sprintf("reply %d outcome=%d group=%d text=%v data=%v open=%v suspended=%v",
				p.Kind, p.Outcome, p.Group, p.Text != "", len(received)+len(p.Value) > 1, p.Open, p.Suspended)
		}
	}
}

// releasedRequests uses every numbered operation and some unknown numbers, in an order in which
// most succeed.
func releasedRequests() (list []protocol.Request) {
	admin := func(a protocol.Admin, numbers ...protocol.AdminOp) {
		for _, a.Op = range numbers {
			list = append(list, protocol.Request{Kind: protocol.KindAdmin, Admin: a})
		}
	}
	keyspace := func(name string, value []byte, numbers ...protocol.KeyspaceOp) {
		for _, op := range numbers {
			list = append(list, protocol.Request{
				Kind:     protocol.KindKeyspace,
				Keyspace: protocol.Keyspace{Op: op, Name: name, Quota: 1 << 24},
				Value:    value,
			})
		}
	}
	revoked := certauth.EncodeRevocations(catalog.Revocation{Kind: catalog.RevokedSerial, Name: "ab"})
	admin(protocol.Admin{}, 0, 7, 8, 8, 13, 18, 255)
	admin(protocol.Admin{Group: 2, Node: 1}, 10, 11, 9)
	admin(protocol.Admin{Group: 3}, 11, 12)
	admin(protocol.Admin{Text: "balance=off"}, 14, 15)
	admin(protocol.Admin{Text: base64.StdEncoding.EncodeToString(revoked)}, 15, 17, 16, 17)
	keyspace("a", nil, 0, 1, 1, 2, 4, 6, 9, 10, 12, 11, 15, 12, 16, 12, 13, 19, 22, 23, 26, 255)
	admin(protocol.Admin{Group: 4}, 9, 12)
	keyspace("a", []byte("audit-writes=on"), 14, 8, 9, 20, 21)
	keyspace("b", nil, 5, 3, 3, 6, 12, 19, 5)
	keyspace("e", nil, 5, 7)
	keyspace("c", protocol.Restoring{}.Marshal(), 20, 17)
	keyspace("d", protocol.Restoring{From: "a"}.Marshal(), 21, 18)
	keyspace("", []byte(`{"to":"s3://user:secret@bucket"}`), 24, 25)
	admin(protocol.Admin{Node: 2, Text: "127.0.0.2:7400"}, 17, 1, 6, 4, 5, 2, 3)
	return list
}

// The file says what the last release answers. No flag rewrites it.
func TestOperationsAreServedAsReleased(t *testing.T) {
	var got strings.Builder
	for _, rights := range []pki.Rights{
		pki.AllRights(),
		readOnly,
		{Scope: pki.ScopeMetrics},
		{Scope: pki.ScopeKeyspace, Keyspace: "a"},
	} {
		for _, kind := range []protocol.Kind{protocol.KindAdmin, protocol.KindKeyspace} {
			fmt.Fprintf(&got, "%v, kind %d, numbers 0 to 255 (- refused, + allowed, c allowed unless the node is cut off):\n",
				rights, kind)
			for n := range 256 {
				q := &protocol.Request{
					Kind:     kind,
					Admin:    protocol.Admin{Op: protocol.AdminOp(n)},
					Keyspace: protocol.Keyspace{Op: protocol.KeyspaceOp(n)},
				}
				switch {
				case permitRequest(rights, q) != nil:
					got.WriteByte('-')
				case (&clientConn{rights: rights}).needsContact(q):
					got.WriteByte('c')
				default:
					got.WriteByte('+')
				}
			}
			got.WriteByte('\n')
		}
	}

	synctest.Test(t, func(t *testing.T) {
		n := startAuditedNode(t)
		admin, reader := n.connect(pki.AllRights()), n.connect(readOnly)
		var file []byte
		for _, q := range releasedRequests() {
			fmt.Fprintf(&got, "kind %d, number %d\n", q.Kind, uint8(q.Admin.Op)|uint8(q.Keyspace.Op))
			fmt.Fprintf(&got, "  reader: %s\n  admin: %s\n%s",
				reader.exchange(t, q, &file), admin.exchange(t, q, &file), n.newEvents())
		}
	})
	diff := cmp.Diff(string(must[[]byte](t)(os.ReadFile("testdata/released-operations.txt"))), got.String())
	if diff != "" {
		t.Errorf("-released +now:\n%s", diff)
	}
}
