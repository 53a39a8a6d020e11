package link_test

import (
	"context"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/etcd/etcdtest"
	"flotilla/server/link"
	"flotilla/server/link/source"
)

func TestMain(m *testing.M) {
	testenv.UseFastDir()
	testenv.SaveCPU()
	m.Run()
}

// testCluster is a simulated cluster whose keyspace "copy" can follow its keyspace "default",
// through one proxy for each node.
type testCluster struct {
	*etcdtest.Cluster
	t            *testing.T
	source, copy etcdClient
	proxies      []*proxy
}

type etcdClient struct {
	pb.KVClient
	pb.LeaseClient
	pb.WatchClient
	pb.MaintenanceClient
	pb.AuthClient
}

func simulate(t *testing.T, nodes int, test func(*testing.T, *testCluster)) {
	synctest.Test(t, func(t *testing.T) { test(t, newTestCluster(t, nodes)) })
}

func newTestCluster(t *testing.T, nodes int) *testCluster {
	return newTestClusterOf(t, etcdtest.Simulate(t, etcdtest.Options{Nodes: nodes}), nodes)
}

func newTestClusterOf(t *testing.T, c *etcdtest.Cluster, nodes int) *testCluster {
	w := &testCluster{Cluster: c, t: t}
	w.source, w.copy = w.client(1, "default"), w.client(1, "copy")
	for i := range nodes {
		p := &proxy{listener: w.Listen()}
		p.routeTo(w, flotilla.NodeID(i+1))
		go p.serve()
		t.Cleanup(func() {
			_ = p.listener.Close()
			p.set(refuse)
		})
		w.proxies = append(w.proxies, p)
	}
	return w
}

func (w *testCluster) client(node flotilla.NodeID, keyspace string) etcdClient {
	c := w.Dial(node, keyspace)
	return etcdClient{
		pb.NewKVClient(c), pb.NewLeaseClient(c), pb.NewWatchClient(c), pb.NewMaintenanceClient(c), pb.NewAuthClient(c),
	}
}

// ok fails the test if a call has failed.
func (w *testCluster) ok(_ any, err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatal(err)
	}
}

func (w *testCluster) running() *etcdtest.Node {
	id := flotilla.NodeID(1)
	for w.Node(id) == nil {
		id++
	}
	return w.Node(id)
}

func (w *testCluster) links() *link.Manager { return w.running().Links }

func (w *testCluster) id() flotilla.GroupID {
	id, _ := w.running().Host.View().Keyspace("copy")
	return id
}

// endpoints returns the URLs of the keyspace "default".
func (w *testCluster) endpoints() []string { return source.OfKeyspace(w.ports(), "default") }

// ports returns URLs that name no keyspace.
func (w *testCluster) ports() (urls []string) {
	for _, p := range w.proxies {
		urls = append(urls, "http://"+p.listener.Addr().String())
	}
	return urls
}

func (w *testCluster) follow(o link.Options) {
	w.t.Helper()
	if o.Endpoints == nil {
		o.Endpoints = w.endpoints()
	}
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	defer cancel()
	w.ok(w.links().Follow(ctx, "copy", o))
}

// put writes at the source, and returns the revision.
func (w *testCluster) put(key, value string) int64 {
	w.t.Helper()
	r, err := w.source.Put(w.t.Context(), &pb.PutRequest{Key: []byte(key), Value: []byte(value)})
	w.ok(r, err)
	return r.Header.Revision
}

func (w *testCluster) report() link.Report {
	w.t.Helper()
	r, err := w.links().Report(w.t.Context(), w.id())
	w.ok(r, err)
	return r
}

func (w *testCluster) within(limit time.Duration, what string, done func() bool) {
	w.t.Helper()
	if !poll.Every(100*time.Millisecond).For(limit).Wait(context.Background(), done) {
		r, err := w.links().Report(w.t.Context(), w.id())
		w.t.Fatalf("not within %v: %s; the link: %+v, %v", limit, what, r, err)
	}
}

// awaitEqual waits until both sides have the same revision, compact revision and hash.
func (w *testCluster) awaitEqual() {
	w.t.Helper()
	w.within(20*time.Second, "equal hashes", func() bool {
		theirs, _ := w.source.HashKV(w.t.Context(), &pb.HashKVRequest{})
		ours, _ := w.copy.HashKV(w.t.Context(), &pb.HashKVRequest{})
		return theirs != nil && ours != nil &&
			ours.Hash == theirs.Hash && ours.Header.Revision == theirs.Header.Revision &&
			ours.CompactRevision == theirs.CompactRevision
	})
}

func (w *testCluster) awaitProblem(kind link.Kind) {
	w.t.Helper()
	w.within(10*time.Second, string(kind), func() bool {
		return slices.ContainsFunc(w.report().Troubles, func(t link.Problem) bool { return t.Kind == kind })
	})
}

func (w *testCluster) setProxies(mode proxyMode) {
	for _, p := range w.proxies {
		p.set(mode)
	}
}

type proxyMode int

const (
	pass   proxyMode = iota
	refuse           // closes all connections
	hang             // drops all bytes; the connections are closed when that ends
	deafen           // drops the bytes to the source, and passes those from it
)

// proxy is the network between the runners and one member of the source.
type proxy struct {
	listener net.Listener
	// received counts the bytes from the source.
	received atomic.Int64

	mu    sync.Mutex
	dial  func() (net.Conn, error)
	mode  proxyMode
	conns []net.Conn
}

// routeTo chooses the node that new connections reach.
func (p *proxy) routeTo(w *testCluster, node flotilla.NodeID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	addr := w.Node(node).Addr
	p.dial = func() (net.Conn, error) { return w.DialTCP(w.t.Context(), addr) }
}

func (p *proxy) set(mode proxyMode) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if mode == refuse || mode == pass && p.mode == hang {
		for _, c := range p.conns {
			_ = c.Close()
		}
		p.conns = nil
	}
	p.mode = mode
}

func (p *proxy) serve() {
	for {
		near, err := p.listener.Accept()
		if err != nil {
			return
		}
		p.mu.Lock()
		p.conns = append(p.conns, near)
		mode, dial := p.mode, p.dial
		p.mu.Unlock()
		if mode != refuse {
			if far, err := dial(); err == nil {
				go p.pump(near, far, &p.received, pass, deafen)
				go p.pump(far, near, new(atomic.Int64), pass)
				continue
			}
		}
		_ = near.Close()
	}
}

// pump copies and counts the bytes of one direction while the proxy is in one of the open modes.
func (p *proxy) pump(to, from net.Conn, count *atomic.Int64, open ...proxyMode) {
	defer to.Close()
	for buffer := make([]byte, 16<<10); ; {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		p.mu.Lock()
		mode := p.mode
		p.mu.Unlock()
		if slices.Contains(open, mode) {
			count.Add(int64(n))
			_, _ = to.Write(buffer[:n])
		}
	}
}

func (w *testCluster) wantErrorWith(text string, err error) {
	w.t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		w.t.Fatalf("got %v, want an error with %q", err, text)
	}
}
