package peeraddr

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/epoch"
	"flotilla/internal/sys/dnscache"
	"flotilla/internal/util/syncutil"
	"flotilla/quictransport"
	"flotilla/quictransport/peerrpc"
	"flotilla/quictransport/pki"
	"flotilla/quictransport/quictest"
	"flotilla/raft/wire"
)

// testCluster is three transports on a simulated network. The name of node N always leads to
// 127.0.1.N, unless the name servers are dead.
type testCluster struct {
	t      *testing.T
	net    *quictest.Network
	ca     *pki.Authority
	starts wire.Incarnation
	dead   bool
	nodes  [4]struct {
		dir   string
		peers func() []quictransport.PeerStatus
		kill  func()
	}
}

type handler struct{ *peerrpc.Exchange }

func (handler) HandleMessages(wire.NodeID, []wire.Message) {}
func (handler) HandlePeer(wire.NodeID, wire.PeerEvent)     {}
func (h handler) HandleForward(ctx context.Context, from wire.NodeID, request []byte) ([]byte, error) {
	return h.Serve(ctx, from, request)
}

func (f *testCluster) check(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *testCluster) start(id wire.NodeID, subnet int) {
	bundle, err := f.ca.IssueNode("test", id, nil, time.Hour)
	f.check(err)
	credentials, err := bundle.Credentials()
	f.check(err)
	ctx, cancel := context.WithCancel(f.t.Context())
	k, dead := Load(ctx, f.nodes[id].dir), f.dead
	k.Book.Resolve = func(ctx context.Context, _ net.Addr, name string) ([]*net.UDPAddr, error) {
		if dead {
			return nil, syncutil.Sleep(ctx, time.Hour)
		}
		return []*net.UDPAddr{{IP: net.IP{127, 0, 1, name[1] - '0'}, Port: 7400}}, nil
	}
	f.starts++
	t, err := quictransport.New(quictransport.Config{
		Cluster:     wire.ClusterID{1},
		ClusterName: "test",
		Self:        id,
		Incarnation: f.starts,
		Generation:  1,
		Fence:       epoch.NewHolder(1),
		Conn:        f.net.Listen(f.t, fmt.Sprintf("127.0.%d.%d:7400", subnet, id)),
		TLS:         pki.NewSource(credentials),
		Names:       &k.Book,
	})
	f.check(err)
	for _, peer := range []wire.NodeID{id%3 + 1, (id+1)%3 + 1} {
		f.check(t.SetPeer(peer, fmt.Sprintf("n%d.test:7400", peer)))
	}

	exchange := peerrpc.New(id, t.Forward)
	f.check(t.Start(handler{exchange}))
	var running sync.WaitGroup
	running.Go(func() { k.Run(ctx, exchange, t.Peers) })
	f.nodes[id].peers, f.nodes[id].kill = t.Peers, func() {
		cancel()
		running.Wait()
		t.Kill()
	}
}

// restart brings some nodes up in a subnet, and checks that all three find each other.
func (f *testCluster) restart(what string, subnet int, ids ...wire.NodeID) {
	f.kill(ids...)
	for _, id := range ids {
		f.start(id, subnet)
	}
	_ = syncutil.Sleep(f.t.Context(), 8*time.Second)
	for id := 1; id <= 3; id++ {
		for _, p := range f.nodes[id].peers() {
			if !p.Connected {
				f.t.Errorf("%s: node %d misses node %d: %v", what, id, p.ID, p.LastError)
			}
		}
	}
}

func (f *testCluster) kill(ids ...wire.NodeID) {
	for _, id := range ids {
		f.nodes[id].kill()
	}
}

func TestNodesFindEachOtherWithoutTheirNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca, err := pki.CreateCA("test")
		f := &testCluster{t: t, ca: ca, net: quictest.NewNetwork(time.Millisecond)}
		f.check(err)
		t.Cleanup(f.net.Close)
		for id := range f.nodes {
			f.nodes[id].dir, f.nodes[id].kill = t.TempDir(), func() {}
		}
		defer f.kill(1, 2, 3)

		f.check(os.WriteFile(filepath.Join(f.nodes[1].dir, File), []byte("damaged"), 0o600))
		f.restart("without usable files", 1, 1, 2, 3)
		for id := range wire.NodeID(3) {
			f.restart("a rolling restart with stale names", 2, id+1)
		}

		f.restart("two nodes move at once", 3, 1, 2)
		f.restart("the third follows", 3, 3)
		f.dead = true
		f.restart("a cold start with dead name servers", 3, 1, 2, 3)
	})
}

func TestBucketsAddressOutlastsRestartsAndTheLossOfItsName(t *testing.T) {
	dir := t.TempDir()
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for _, failure := range []error{nil, &net.DNSError{IsNotFound: true}, &net.DNSError{IsTimeout: true}} {
		k := Load(t.Context(), dir)
		k.Bucket.Resolve = func(context.Context, net.Addr, string) ([]*net.UDPAddr, error) {
			if failure != nil {
				return nil, failure
			}
			return []*net.UDPAddr{{IP: net.IP{127, 0, 0, 9}, Port: 443}}, nil
		}
		dial := func(_ context.Context, to *net.UDPAddr) (string, error) { return to.String(), nil }
		at, err := dnscache.Dial(t.Context(), k.Bucket, nil, "s3.test:443", dial, func(string) {})
		if err != nil || at != "127.0.0.9:443" {
			t.Errorf("after the look-up's error %#v it dials %q: %v", failure, at, err)
		}
		k.storeLoop(ended, func() []quictransport.PeerStatus { return nil })
		k.Close()
	}
}
