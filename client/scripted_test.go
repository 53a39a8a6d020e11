package client

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quic-go/quic-go"

	"flotilla/client/protocol"
	"flotilla/internal/format/kvwire"
	"flotilla/quictransport/pki"
	"flotilla/quictransport/quictest"
	"flotilla/raft/wire"
)

// script is how a node answers a request. A nil reply is never sent.
type script func(node wire.NodeID, q *protocol.Request) *protocol.Reply

// fakeCluster is a simulated network of nodes that answer by a script.
type fakeCluster struct {
	*testing.T
	net *quictest.Network
	ca  *pki.Authority
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func addressOf(n wire.NodeID) string { return fmt.Sprintf("127.0.0.%d:7400", n) }

// withFakeCluster runs test in simulated time with nodes 1 to n. All other addresses are dead.
func withFakeCluster(t *testing.T, name string, n wire.NodeID, answer script, test func(*fakeCluster)) {
	t.Run(name, func(t *testing.T) {
		// the channel of a pooled call belongs to one bubble
		defer func() { callPool = sync.Pool{New: callPool.New} }()
		synctest.Test(t, func(t *testing.T) {
			s := &fakeCluster{t, quictest.NewNetwork(time.Millisecond), must(pki.CreateCA("test"))}
			t.Cleanup(s.net.Close)
			for id := range n {
				s.start(id+1, protocol.VersionMax, answer)
			}
			test(s)
		})
	})
}

func (s *fakeCluster) start(id wire.NodeID, version protocol.Version, answer script) {
	s.startAs(protocol.Welcome{Version: version, Node: id}, answer)
}

func (s *fakeCluster) startAs(welcome protocol.Welcome, answer script) (stop func()) {
	return s.startAt(addressOf(welcome.Node), welcome, answer)
}

func (s *fakeCluster) startAt(addr string, welcome protocol.Welcome, answer script) (stop func()) {
	id := welcome.Node
	credentials := must(must(s.ca.IssueNode("test", id, nil, time.Hour)).Credentials())
	transport := &quic.Transport{Conn: s.net.Listen(s, addr)}
	listener := must(transport.Listen(pki.NewSource(credentials).ServerConfig(), nil))
	var conns sync.WaitGroup
	conns.Go(func() {
		for {
			qc, err := listener.Accept(s.Context())
			if err != nil {
				return
			}
			conns.Go(func() { answer.serve(welcome, qc) })
		}
	})
	stop = sync.OnceFunc(func() {
		_ = transport.Close()
		conns.Wait()
	})
	s.Cleanup(stop)
	return stop
}

func (answer script) serve(welcome protocol.Welcome, qc *quic.Conn) {
	stream, err := qc.AcceptStream(qc.Context())
	if err != nil {
		return
	}

	frames := protocol.NewFrameReader(stream)
	send := func(body func([]byte) []byte) { _, _ = stream.Write(protocol.AppendFrame(nil, body)) }
	_, _ = frames.Next() // the hello
	send(func(b []byte) []byte {
		return protocol.AppendWelcome(b, welcome)
	})
	for {
		var q protocol.Request
		if body, err := frames.Next(); err != nil || protocol.DecodeRequest(body, &q) != nil {
			return
		}
		if r := answer(welcome.Node, &q); r != nil {
			r.ID = q.ID
			for r.Kind == protocol.ReplyExport && len(r.Value) > protocol.MaxPieceBytes {
				chunk := &protocol.Reply{Kind: r.Kind, ID: q.ID, More: true, Value: r.Value[:protocol.MaxPieceBytes]}
				send(func(b []byte) []byte { return protocol.AppendReply(b, chunk) })
				r.Value = r.Value[protocol.MaxPieceBytes:]
			}
			send(func(b []byte) []byte { return protocol.AppendReply(b, r) })
		}
	}
}

func (s *fakeCluster) config(endpoints ...wire.NodeID) Config {
	credentials := must(must(s.ca.IssueClient("test", time.Hour)).Credentials())
	cfg := Config{
		TLS:  pki.NewSource(credentials).DialNode(protocol.ALPN, wire.NoNode),
		Conn: s.net.Listen(s, "127.0.1.1:1"),
	}
	for _, n := range endpoints {
		cfg.Endpoints = append(cfg.Endpoints, addressOf(n))
	}
	return cfg
}

func (s *fakeCluster) dial(endpoints ...wire.NodeID) *Client {
	c, err := Dial(s.ctxWithTimeout(5*time.Second), s.config(endpoints...))
	if err != nil {
		s.Fatal(err)
	}
	s.Cleanup(func() { _ = c.Close() })
	return c
}

func (s *fakeCluster) ctxWithTimeout(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(s.Context(), d)
	s.Cleanup(cancel)
	return ctx
}

func refusal(code wire.Code) *protocol.Reply {
	return &protocol.Reply{Kind: protocol.ReplyError, Err: &wire.Error{Code: code}}
}

// success answers q as one of five nodes that takes leader for the leader of groups 0 and 1.
func success(node, leader wire.NodeID, q *protocol.Request) *protocol.Reply {
	switch q.Kind {
	case protocol.KindRoutes:
		r := &protocol.Routes{}
		for i := range r.Shards {
			r.Shards[i] = 1
		}
		for n := range wire.NodeID(5) {
			r.Nodes = append(r.Nodes, protocol.NodeAddress{Node: n + 1, Address: addressOf(n + 1)})
		}
		if leader != wire.NoNode {
			r.Leaders = []protocol.GroupLeader{{Group: 0, Node: leader}, {Group: 1, Node: leader}}
		}
		return &protocol.Reply{Kind: protocol.ReplyRoutes, Routes: r}
	case protocol.KindStatus:
		return &protocol.Reply{
			Kind:   protocol.ReplyStatus,
			Status: &Status{Node: node, Groups: []GroupStatus{{Leader: leader}}},
		}
	case protocol.KindGet:
		return &protocol.Reply{Kind: protocol.ReplyValue, Outcome: kvwire.OK}
	case protocol.KindExport:
		return &protocol.Reply{Kind: protocol.ReplyExport}
	default:
		return &protocol.Reply{Kind: protocol.ReplyAdmin}
	}
}
