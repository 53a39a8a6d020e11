//go:build integration

package etcd_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

// crowdedNode is one node with the open keyspaces "leaker" and "shop".
type crowdedNode struct {
	*etcdtest.Cluster
	t *testing.T
	// evictionLines counts the lines of the log that tell of an eviction.
	evictionLines atomic.Int32
}

func newCrowdedNode(t *testing.T, memory int64, limits etcd.Limits) *crowdedNode {
	n := &crowdedNode{t: t}
	n.Cluster = etcdtest.Simulate(t, etcdtest.Options{TLS: true, Memory: memory, Server: func(c *etcd.Config) {
		c.Limits, c.Passwords, c.Logger = limits, true, slog.New(slog.NewTextHandler(n, nil))
	}})
	for _, name := range []string{"leaker", "shop"} {
		n.Create(name)
		n.SetOpen(name, true)
	}
	return n
}

// Write takes a line of the node's log.
func (n *crowdedNode) Write(line []byte) (int, error) {
	if strings.Contains(string(line), "etcd connection evicted") {
		n.evictionLines.Add(1)
	}
	return len(line), nil
}

func (n *crowdedNode) refusals(keyspace string) int64 {
	return n.Node(1).Keyspaces.Tenant(n.Create(keyspace)).Meter.Total().Refusals
}

// crowdClient is a client that has one connection at a time.
type crowdClient struct {
	node *crowdedNode
	conn *grpc.ClientConn
	// cuts counts the connections that have ended.
	cuts atomic.Int32
}

// cutCounter counts the end of a connection.
type cutCounter struct {
	net.Conn
	count func()
}

func (c cutCounter) Close() error {
	c.count()
	return c.Conn.Close()
}

func (c *crowdClient) dialTCP(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := c.node.DialTCP(ctx, addr)
	if err != nil {
		return nil, err
	}
	return cutCounter{conn, sync.OnceFunc(func() { c.cuts.Add(1) })}, nil
}

// client returns a client of gRPC. By default it has a certificate for the keyspace.
func (n *crowdedNode) client(keyspace string, options ...grpc.DialOption) *crowdClient {
	c := &crowdClient{node: n}
	usual := []grpc.DialOption{etcdtest.WithTLS(n.ClientTLS(tenantOf(keyspace))), grpc.WithContextDialer(c.dialTCP)}
	c.conn = n.Dial(1, keyspace, append(usual, options...)...)
	return c
}

func (c *crowdClient) put() error { return tryPut(c.node.t.Context(), c.conn, "k", "v") }

// watch opens a stream with that many watches of the key "k", which begin at the revision from.
func (c *crowdClient) watch(watches int, from int64) (pb.Watch_WatchClient, error) {
	stream, err := pb.NewWatchClient(c.conn).Watch(c.node.t.Context())
	if err != nil {
		return nil, err
	}
	create := &pb.WatchCreateRequest{Key: []byte("k"), StartRevision: from}
	for range watches {
		// Recv has the error.
		_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
		if r, err := stream.Recv(); err != nil {
			return nil, err
		} else if r.Canceled {
			return nil, errors.New(r.CancelReason)
		}
	}
	return stream, nil
}

// An opener makes a new client of a keyspace, which is then left alone.
type opener func(n *crowdedNode, keyspace string) (*crowdClient, error)

func openWatcher(n *crowdedNode, keyspace string) (*crowdClient, error) {
	c := n.client(keyspace)
	return c, errOf(c.watch(1, 0))
}

func openWithoutCertificate(n *crowdedNode, keyspace string) (*crowdClient, error) {
	c := n.client(keyspace, etcdtest.WithTLS(n.AnonymousTLS()))
	return c, errOf(c.watch(1, 0))
}

// openOverHTTP1 returns an opener whose clients post one request, and read its first response.
func openOverHTTP1(path, request string) opener {
	return func(n *crowdedNode, keyspace string) (*crowdClient, error) {
		c, web := &crowdClient{node: n}, n.HTTPClient(n.ClientTLS(tenantOf(keyspace)))
		transport := web.Transport.(*http.Transport)
		transport.ForceAttemptHTTP2 = false
		transport.DialContext = func(ctx context.Context, _, addr string) (net.Conn, error) {
			return c.dialTCP(ctx, addr)
		}
		r, err := web.Post(n.URL(1)+path, "application/json", strings.NewReader(request))
		if err != nil {
			return c, err
		}

		first := make([]byte, 1000)
		size, _ := r.Body.Read(first) // A failure leaves it empty.
		go func() {
			defer r.Body.Close()
			_, _ = io.Copy(io.Discard, r.Body) // The server cuts a watch.
		}()
		if !strings.Contains(string(first[:size]), "revision") {
			return c, fmt.Errorf("%s: %s", r.Status, first[:size])
		}
		return c, nil
	}
}

// leak opens clients until one is refused, and returns the others, the longest idle first.
func (n *crowdedNode) leak(keyspace string, open opener) (leaked []*crowdClient) {
	for {
		c, err := open(n, keyspace)
		if err != nil {
			if c.conn != nil {
				must(n.t, c.conn.Close())
			}
			return leaked
		}
		leaked = append(leaked, c)
		time.Sleep(time.Millisecond) // so that no two are idle equally long
	}
}

// wantCut checks which of the clients have lost a connection, once all evictions have ended.
func (n *crowdedNode) wantCut(clients []*crowdClient, want ...int) {
	n.t.Helper()
	time.Sleep(3 * time.Second)
	synctest.Wait()
	var got []int
	for i, c := range clients {
		if c.cuts.Load() > 0 {
			got = append(got, i)
		}
	}
	if !slices.Equal(got, want) {
		n.t.Errorf("of %d clients, %v have lost their connection, want %v", len(clients), got, want)
	}
}

func TestALeakKeepsNoNeighbourOut(t *testing.T) {
	ten := etcd.Limits{Connections: 10}
	for name, c := range map[string]struct {
		limits etcd.Limits
		open   opener
	}{
		"connections":            {ten, openWatcher},
		"without certificates":   {ten, openWithoutCertificate},
		"watches over HTTP/1":    {ten, openOverHTTP1("/v3/watch", `{"create_request":{"key":"aw=="}}`)},
		"resting ones of HTTP/1": {ten, openOverHTTP1("/v3/kv/range", `{"key":"aw=="}`)},
		"streams":                {etcd.Limits{Calls: 10}, openWatcher},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				n := newCrowdedNode(t, 0, c.limits)
				leaked := n.leak("leaker", c.open)
				n.wantCut(leaked)
				before := n.refusals("leaker")

				// The leaker has 10 and 9 before these two, and then no more than four times 3.
				shop := []*crowdClient{mustValue(c.open(n, "shop")), mustValue(c.open(n, "shop"))}
				if _, err := c.open(n, "shop"); err == nil {
					t.Error("the neighbour has got more than a quarter of what the leaker keeps")
				}
				n.wantCut(leaked, 0, 1)
				n.wantCut(shop)
				if counted, lines := n.refusals("leaker")-before, n.evictionLines.Load(); counted != 2 || lines != 1 {
					t.Errorf("%d evictions are counted and %d logged, want 2 and 1", counted, lines)
				}
			})
		})
	}
}

func TestLeakedMemoryKeepsNoNeighbourOut(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		n := newCrowdedNode(t, 32<<20, etcd.Limits{})
		n.Create("second")
		leaked := n.leak("leaker", openWatcher)
		n.leak("second", openWatcher)

		// They come together, as the connections of a program that starts.
		var shop sync.WaitGroup
		for range 5 {
			c := n.client("shop")
			shop.Go(func() { testenv.NoError(t, errOf(c.watch(1, 0))) })
		}
		shop.Wait()
		kept := slices.DeleteFunc(slices.Clone(leaked), func(c *crowdClient) bool { return c.cuts.Load() > 0 })
		if len(kept) == len(leaked) || len(kept) < len(leaked)/2 {
			t.Errorf("the leaker keeps %d of its %d connections", len(kept), len(leaked))
		}
	})
}

func TestAnEvictionFailsNoWriteAndEndsNoLease(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		n := newCrowdedNode(t, 0, etcd.Limits{Connections: 6})
		leaked := n.leak("leaker", openWatcher)
		mustValue(idleStream(t.Context(), leaked[0].conn))
		blocked, resume := blockMachine(n.Node(1), n.Create("leaker"))
		defer resume()
		var writers sync.WaitGroup
		writers.Go(func() { testenv.NoError(t, leaked[1].put()) })
		<-blocked
		for _, c := range leaked[2:] {
			time.Sleep(time.Millisecond) // Those two are to be the longest without a new call.
			mustValue(pb.NewClusterClient(c.conn).MemberList(t.Context(), &pb.MemberListRequest{}))
		}
		time.Sleep(time.Second) // All have rested.

		must(t, n.client("shop").put())
		resume()
		writers.Wait()
		n.wantCut(leaked, 2)
	})
}

func TestAWriteThatCrossesAnEvictionIsAnswered(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		n := newCrowdedNode(t, 0, etcd.Limits{Connections: 6})
		// This client hears nothing of its eviction until it has sent its write.
		hears := make(chan struct{})
		var isDeaf atomic.Bool
		slow := n.client("leaker", grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := n.DialTCP(ctx, addr)
			return delayedReader{conn, &isDeaf, hears}, err
		}))
		must(t, slow.put())
		time.Sleep(time.Second) // It is the longest idle, and has rested.
		n.leak("leaker", openWatcher)
		isDeaf.Store(true)
		blocked, resume := blockMachine(n.Node(1), n.Create("leaker"))
		defer resume()

		var clients sync.WaitGroup
		defer clients.Wait()
		shop := n.client("shop")
		clients.Go(func() { testenv.NoError(t, shop.put()) })
		time.Sleep(100 * time.Millisecond) // The eviction has begun.
		clients.Go(func() { testenv.NoError(t, slow.put()) })
		<-blocked
		close(hears)
		time.Sleep(4 * time.Second) // The write outlasts the neighbour's wait.
		resume()
	})
}

// delayedReader holds back what it reads while isDeaf is set, until hears is closed.
type delayedReader struct {
	net.Conn
	isDeaf *atomic.Bool
	hears  chan struct{}
}

func (r delayedReader) Read(p []byte) (int, error) {
	n, err := r.Conn.Read(p)
	if r.isDeaf.Load() {
		<-r.hears
	}
	return n, err
}

func TestAnEvictedWatchResumesWithoutLoss(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ctx := t.Context()
		n := newCrowdedNode(t, 0, etcd.Limits{Connections: 6})
		watcher := n.client("leaker", grpc.WithDefaultCallOptions(grpc.WaitForReady(true)))
		stream := mustValue(watcher.watch(1, 0))
		time.Sleep(time.Second) // It is the longest idle, and has rested.
		writer := n.leak("leaker", openWatcher)[0]
		kv := pb.NewKVClient(writer.conn)
		var compacted int64
		for range 3 {
			compacted = mustValue(kv.Put(ctx, &pb.PutRequest{Key: []byte("other")})).Header.Revision
		}
		mustValue(kv.Compact(ctx, &pb.CompactionRequest{Revision: compacted}))

		resumed := make(chan pb.Watch_WatchClient)
		go func() {
			var heard int64
			for r, err := stream.Recv(); err == nil; r, err = stream.Recv() {
				heard = r.Header.Revision
			}
			stream, err := watcher.watch(1, heard+1)
			testenv.NoError(t, err)
			resumed <- stream
		}()
		shop := n.client("shop")
		must(t, shop.put())
		must(t, writer.put())
		must(t, shop.conn.Close())

		if r := mustValue((<-resumed).Recv()); len(r.Events) != 1 || r.Events[0].Kv.ModRevision != compacted+1 {
			t.Errorf("the resumed watch gets %v", r)
		}
	})
}

func TestALeakerDoesNotTakeThePlaceForWhichANeighbourWaits(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		n := newCrowdedNode(t, 0, etcd.Limits{Connections: 6})
		leaked := n.leak("leaker", openWatcher)
		time.Sleep(time.Second) // All have rested.
		outcome, shop, next := make(chan error, 1), n.client("shop"), n.client("leaker")
		go func() { outcome <- shop.put() }()
		time.Sleep(101 * time.Millisecond) // The neighbour has just looked for room.

		must(t, leaked[5].conn.Close())
		synctest.Wait()
		next.conn.Connect()
		select {
		case err := <-outcome:
			must(t, err)
		case <-time.After(100 * time.Millisecond):
			t.Error("the neighbour has not got the free place")
		}
	})
}

func TestAKeyspaceAtItsOwnLimitEvictsNobody(t *testing.T) {
	const keyKiB = 200 // The watch counts as that many.
	for _, limit := range []int{keyKiB / 2, 2 * keyKiB} {
		testenv.Bubble(t, func(t *testing.T) {
			n := newCrowdedNode(t, 32<<20, etcd.Limits{KeyspaceWatches: limit})
			stream := mustValue(n.client("shop").watch(1, 0))
			n.Create("second")
			n.leak("leaker", openWatcher)
			n.leak("second", openWatcher)
			before := n.refusals("leaker")

			create := &pb.WatchCreateRequest{Key: make([]byte, keyKiB<<10)}
			must(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
			isRefused, evictions := mustValue(stream.Recv()).Canceled, n.refusals("leaker")-before
			if isAllowed := limit > keyKiB; isRefused == isAllowed || (evictions > 0) != isAllowed {
				t.Errorf("with a limit of %d, the watch is refused: %v, after %d evictions", limit, isRefused, evictions)
			}
		})
	}
}

func TestOperatorsAndWorkingConnectionsAreNotEvicted(t *testing.T) {
	for _, keyspace := range []string{"leaker", ""} {
		testenv.Bubble(t, func(t *testing.T) {
			n := newCrowdedNode(t, 0, etcd.Limits{Connections: 6})
			clients := n.leak("leaker", func(n *crowdedNode, _ string) (*crowdClient, error) {
				rights := tenantOf(keyspace)
				if keyspace == "" {
					rights = pki.AllRights()
				}
				c := n.client("leaker", etcdtest.WithTLS(n.ClientTLS(rights)))
				return c, c.put()
			})

			refusal, shop := make(chan error, 1), n.client("shop")
			go func() { refusal <- shop.put() }()
			for len(refusal) == 0 {
				time.Sleep(500 * time.Millisecond) // too short a rest
				for _, c := range clients {
					if keyspace != "" {
						must(t, c.put())
					}
				}
			}
			if <-refusal == nil {
				t.Errorf("the neighbour has taken the place of %q", keyspace)
			}
			must(t, shop.conn.Close())
			n.wantCut(clients)
		})
	}
}

// Each tenant has all its watches on one connection, so an eviction reverses their roles.
func TestTwoLeakersDoNotEvictEachOtherForEver(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		const capacity = 16 // of watches
		n := newCrowdedNode(t, 0, etcd.Limits{Calls: capacity / 8})
		first, second := n.client("leaker"), n.client("shop")
		mustValue(first.watch(capacity, 0))
		mustValue(second.watch(capacity, 0))
		for range 3 {
			time.Sleep(time.Minute) // Both connections rest.
			if _, err := first.watch(1, 0); err == nil {
				t.Fatal("the evicted tenant has evicted the other")
			}
		}
		n.wantCut([]*crowdClient{first, second}, 0)
	})
}

func TestAWorkingConnectionThatHoardsStreamsIsEvicted(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		const streams = 50
		n := newCrowdedNode(t, 0, etcd.Limits{Calls: streams})
		hoarder := n.client("leaker")
		for range streams {
			mustValue(hoarder.watch(1, 0))
		}

		outcome, shop := make(chan error, 1), n.client("shop")
		go func() { outcome <- errOf(shop.watch(1, 0)) }()
		for len(outcome) == 0 {
			must(t, hoarder.put())
			time.Sleep(200 * time.Millisecond) // too short a rest
		}
		must(t, <-outcome)
	})
}

func TestTenantsOfOneSizeLoseNothingToANewcomer(t *testing.T) {
	for tenants, wantsRoom := range map[int]bool{2: true, 3: false} {
		testenv.Bubble(t, func(t *testing.T) {
			const each = 6
			n := newCrowdedNode(t, 0, etcd.Limits{Connections: tenants * each})
			for i := range tenants {
				name := fmt.Sprint("team-", i)
				n.Create(name)
				for range each {
					mustValue(openWatcher(n, name))
				}
			}
			if err := n.client("shop").put(); (err == nil) != wantsRoom {
				t.Errorf("beside %d tenants, the newcomer gets %v", tenants, err)
			}
		})
	}
}

func TestALeakerThatResumesKeepsNoNeighbourOut(t *testing.T) {
	// The node allows 8 streams and 64 watches. Large limits make both keyspaces light users.
	limits := etcd.Limits{Calls: 8, KeyspaceStreams: 1 << 10, KeyspaceWatches: 1 << 16}
	for name, c := range map[string]struct{ clients, watches int }{"streams": {8, 1}, "watches": {4, 16}} {
		t.Run(name, func(t *testing.T) {
			testenv.Bubble(t, func(t *testing.T) {
				n := newCrowdedNode(t, 0, limits)
				for range c.clients {
					leaker := n.client("leaker")
					stream := mustValue(leaker.watch(c.watches, 0))
					go func() {
						for errOf(stream.Recv()) == nil {
						}
						// The last watch or the stream is refused, if the neighbour keeps its room.
						_, _ = leaker.watch(c.watches, 1)
					}()
				}
				time.Sleep(time.Second) // All have rested.
				must(t, errOf(n.client("shop").watch(1, 0)))
				time.Sleep(5 * time.Second) // The leaker has given up.
				if got := n.refusals("leaker"); got != 2 {
					t.Errorf("the leaker has %d refusals, want an eviction and a refused return", got)
				}
			})
		})
	}
}

func TestALongLeaseSparesItsConnection(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		n := newCrowdedNode(t, 0, etcd.Limits{Connections: 6})
		holder := mustValue(openWatcher(n, "leaker"))
		leases := pb.NewLeaseClient(holder.conn)
		renewals := mustValue(leases.LeaseKeepAlive(t.Context()))
		for _, ttl := range []int64{3600, 5} {
			lease := mustValue(leases.LeaseGrant(t.Context(), &pb.LeaseGrantRequest{TTL: ttl}))
			must(t, renewals.Send(&pb.LeaseKeepAliveRequest{ID: lease.ID}))
			mustValue(renewals.Recv())
		}
		time.Sleep(11 * time.Minute) // A shorter lease would be renewed by now.
		leaked := n.leak("leaker", openWatcher)
		time.Sleep(time.Second) // All have rested.

		must(t, n.client("shop").put())
		n.wantCut(append(leaked, holder), 0)
	})
}

// fillWatches leaks connections with one watch each, until the node has no room for another watch.
// Streams are left for others, because the watches have long keys.
func (n *crowdedNode) fillWatches() {
	create := &pb.WatchCreateRequest{Key: make([]byte, 15<<10)}
	n.leak("leaker", func(n *crowdedNode, keyspace string) (*crowdClient, error) {
		c := n.client(keyspace)
		stream := mustValue(pb.NewWatchClient(c.conn).Watch(n.t.Context()))
		must(n.t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
		return c, errOf(stream.Recv())
	})
	n.leak("leaker", openWatcher)
	time.Sleep(time.Second) // All have rested.
}

func TestManyWatchesWaitForFewEvictions(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		n := newCrowdedNode(t, 0, etcd.Limits{Calls: 120, KeyspaceStreams: 1 << 14, KeyspaceWatches: 1 << 16})
		n.fillWatches()
		began := time.Now()
		mustValue(n.client("shop").watch(160, 0))
		// One eviction makes room for 16 watches, and takes a second.
		if took := time.Since(began); took > 7*time.Second {
			t.Errorf("the watches have waited for %v", took)
		}
	})
}

func TestAForbiddenWatchEvictsNobody(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		ctx := t.Context()
		n := newCrowdedNode(t, 0, etcd.Limits{Calls: 8, KeyspaceStreams: 1 << 10, KeyspaceWatches: 1 << 16})
		auth := pb.NewAuthClient(n.client("shop").conn)
		for _, user := range []string{"root", "guest"} {
			mustValue(auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: user, Password: "secret"}))
		}
		mustValue(auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}))
		mustValue(auth.AuthEnable(ctx, &pb.AuthEnableRequest{}))
		token := mustValue(auth.Authenticate(ctx, &pb.AuthenticateRequest{Name: "guest", Password: "secret"})).Token
		n.fillWatches()

		asGuest := metadata.AppendToOutgoingContext(ctx, "token", token)
		stream := mustValue(pb.NewWatchClient(n.client("shop").conn).Watch(asGuest))
		create := &pb.WatchCreateRequest{Key: []byte("k")}
		must(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
		reason := mustValue(stream.Recv()).CancelReason
		synctest.Wait()
		if evictions := n.evictionLines.Load(); !strings.Contains(reason, "permission denied") || evictions > 0 {
			t.Errorf("the watch is answered with %q, after %d evictions", reason, evictions)
		}
	})
}

func TestASuspensionRefusesACallThatWaitsForRoom(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		n := newCrowdedNode(t, 0, etcd.Limits{Connections: 6})
		n.leak("leaker", openWatcher)
		time.Sleep(time.Second) // All have rested.
		outcome, shop := make(chan error, 1), n.client("shop", etcdtest.WithTLS(n.AnonymousTLS()))
		go func() { outcome <- shop.put() }()
		time.Sleep(100 * time.Millisecond) // The eviction has begun.

		must(t, n.Client().SetKeyspaceSuspended(t.Context(), "shop", true))
		if err := <-outcome; err == nil || !strings.Contains(err.Error(), "is suspended") {
			t.Errorf("the write gets %v", err)
		}
	})
}
