package node_test

import (
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/causes"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/host/probe"
	"flotilla/internal/node"
	"flotilla/internal/testutil/simtcp"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/quictransport/quictest"
	"flotilla/raft/wire"
)

func TestKeyspacesWithoutAnEtcdPortAreNotAvailable(t *testing.T) {
	testenv.EmptyPools()
	defer testenv.EmptyPools()

	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		udp := quictest.NewNetwork(time.Millisecond)
		defer udp.Close()
		var ports atomic.Int32
		clientSocket := func() net.PacketConn { return udp.Listen(t, fmt.Sprint("127.0.0.9:", ports.Add(1))) }
		config := func(id flotilla.NodeID) node.Config {
			addr := fmt.Sprintf("127.0.0.%d:1", id)
			return node.Config{Host: flotilla.Config{
				NodeID: id, Groups: 1, Listen: addr, Conn: udp.Listen(t, addr),
				Dir: filepath.Join(dir, id.String()), CADir: filepath.Join(dir, "ca"),
			}}
		}
		start := func(cfg node.Config) *node.Node {
			n, err := node.Start(probe.With(t.Context(), &probe.Node{ClientSocket: clientSocket}), cfg)
			check(t, err)
			<-n.Host.Ready()
			return n
		}

		cfg := config(1)
		cfg.Host.Bootstrap = true
		first := start(cfg)
		defer func() { check(t, first.Kill()) }()
		c, err := client.Dial(t.Context(), client.Config{
			Endpoints: []string{cfg.Host.Listen},
			Conn:      clientSocket(),
			TLS:       first.Host.TLS().DialNode(pki.ClientProtocol, wire.NoNode),
		})
		check(t, err)
		defer func() { check(t, c.Close()) }()
		expect := func(when string, wantsFinding bool, available int64) {
			t.Helper()
			time.Sleep(5 * time.Second)
			st, err := c.Survey(t.Context())
			check(t, err)
			has := slices.ContainsFunc(st.Findings, func(f protocol.Finding) bool {
				return f.Code == findings.NoEtcdPort.Code
			})
			if got := causes.Of(&st).KeyspacesAvailable; has != wantsFinding || got != available {
				t.Errorf("%s: %d keyspaces are available, and the findings are %+v", when, got, st.Findings)
			}
		}

		expect("without keyspaces", false, 0)
		_, err = first.Host.Admin().CreateKeyspace(t.Context(), "shop")
		check(t, err)
		expect("without a port", true, 0)

		cfg = config(2)
		cfg.Host.Join, cfg.Host.Groups = []string{first.Host.Addr()}, 0
		cfg.Host.EtcdAddr = "https://127.0.0.2:2"
		cfg.EtcdListener, err = simtcp.NewNetwork(time.Millisecond).Listen("127.0.0.2:2")
		check(t, err)
		second := start(cfg)
		defer func() { check(t, second.Kill()) }()
		expect("with a port at another node", false, 1)
	})
}
