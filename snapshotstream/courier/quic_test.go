//go:build integration

package courier

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"flotilla/epoch"
	"flotilla/internal/testutil/leak"
	"flotilla/internal/testutil/poll"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport"
	"flotilla/quictransport/pki"
	"flotilla/quictransport/quictest"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
	"flotilla/snapshotstream/snapshottest"
)

// member is a node whose streams go over QUIC, on real sockets. Its disk is in memory.
type member struct {
	*node
	c    *cluster
	tls  *pki.Source
	addr string

	incarnation wire.Incarnation
	transport   *quictransport.Transport
	// wrap, when not nil, is given each stream that is opened from here.
	wrap func(Stream) Stream
	// serve, when one is set, has incoming streams instead of the Courier.
	serve atomic.Pointer[func(context.Context, Stream)]

	up chan struct{} // receives each peer that is connected
}

// cluster is the members of one test.
type cluster struct {
	t       *testing.T
	members []*member
}

func newCluster(t *testing.T, n int) *cluster {
	t.Helper()
	running := leak.Running()
	t.Cleanup(func() { running.Check(t, 5*time.Second) })
	return newClusterOn(t, n, func(wire.NodeID) net.PacketConn { return quictest.Loopback(t) })
}

// newClusterOn starts n members on the sockets that listen returns.
func newClusterOn(t *testing.T, n int, listen func(wire.NodeID) net.PacketConn) *cluster {
	t.Helper()
	ca, err := pki.CreateCA("alpha")
	must(t, err)
	c := &cluster{t: t}
	w := &testNetwork{t: t}
	for i := range n {
		id := wire.NodeID(i + 1)
		b, err := ca.IssueNode("alpha", id, nil, pki.NodeValidity)
		must(t, err)
		cred, err := b.Credentials()
		must(t, err)
		m := &member{
			node: &node{w: w, id: id, disk: snapshottest.NewDisk(), fence: epoch.NewHolder(5)},
			c:    c,
			tls:  pki.NewSource(cred),
			up:   make(chan struct{}, 1),
		}
		c.members = append(c.members, m)
		m.boot(listen(id))
	}

	t.Cleanup(func() {
		for _, m := range c.members {
			m.Close()
			testenv.NoError(t, m.transport.Close(context.Background()))
		}
	})
	for _, m := range c.members {
		m.addPeers()
	}
	return c
}

// boot starts courier and transport on conn.
func (m *member) boot(conn net.PacketConn) {
	m.c.t.Helper()
	m.start(func(cfg *Config) { cfg.Open, cfg.Rate = m.dial, 0 })
	m.connect(conn)
}

// connect starts a transport on conn.
func (m *member) connect(conn net.PacketConn) {
	m.c.t.Helper()
	m.incarnation++
	m.addr = conn.LocalAddr().String()
	serving := m.Courier
	tr, err := quictransport.New(quictransport.Config{
		Cluster:     wire.ClusterID{1},
		ClusterName: "alpha",
		Self:        m.id,
		Incarnation: m.incarnation,
		Generation:  1,
		Conn:        conn,
		TLS:         m.tls,
		Fence:       m.fence,
		ResetKey:    [32]byte{byte(m.id)},
		Snapshot: func(ctx context.Context, from wire.NodeID, s *quictransport.Stream) {
			if serve := m.serve.Load(); serve != nil {
				(*serve)(ctx, s)
				return
			}
			serving.Serve(ctx, from, s)
		},
	})
	if err == nil {
		err = tr.Start(m)
	}
	if err != nil {
		m.c.t.Fatal(err)
	}
	m.transport = tr
}

// addPeers makes the others known to m.
func (m *member) addPeers() {
	m.c.t.Helper()
	for _, o := range m.c.members {
		if o == m {
			continue
		}
		if err := m.transport.SetPeer(o.id, o.addr); err != nil {
			m.c.t.Fatal(err)
		}
	}
}

// cut kills the transport and starts another one.
func (m *member) cut() {
	m.c.t.Helper()
	m.transport.Kill()
	m.connect(m.listen())
	m.addPeers()
}

// kill simulates a crash and a restart on the same disk.
func (m *member) kill() {
	m.c.t.Helper()
	m.transport.Kill()
	m.Close()
	m.disk = m.disk.Restart(func() bool { return true })
	m.boot(m.listen())
	m.addPeers()
}

func (m *member) listen() net.PacketConn {
	m.c.t.Helper()
	addr, err := net.ResolveUDPAddr("udp4", m.addr)
	if err != nil {
		m.c.t.Fatal(err)
	}
	conn, err := net.ListenUDP("udp4", addr)
	if err != nil {
		m.c.t.Fatal(err)
	}
	return conn
}

// dial opens a stream, as soon as there is a connection.
func (m *member) dial(ctx context.Context, to wire.NodeID) (Stream, error) {
	for {
		s, err := m.transport.OpenSnapshot(ctx, to)
		switch {
		case wire.CodeOf(err) == wire.CodeUnreachable:
		case err != nil:
			return nil, err
		case m.wrap != nil:
			return m.wrap(s), nil
		default:
			return s, nil
		}
		select {
		case <-m.up:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// HandlePeer implements quictransport.Handler.
func (m *member) HandlePeer(_ wire.NodeID, e wire.PeerEvent) {
	if e == wire.PeerUp {
		select {
		case m.up <- struct{}{}:
		default:
		}
	}
}

// HandleMessages has nothing to do.
func (m *member) HandleMessages(wire.NodeID, []wire.Message) {}

// HandleForward has nothing to serve.
func (m *member) HandleForward(context.Context, wire.NodeID, []byte) ([]byte, error) { return nil, nil }

// countingStream calls then once, when the given number of bytes have been written.
type countingStream struct {
	Stream
	left int
	then func()
}

// Now stands still, so that a busy machine is not taken for a long path, on which a cut loses more.
func (*countingStream) Now() time.Time { return time.Time{} }

func (s *countingStream) Write(p []byte) (int, error) {
	s.left -= len(p)
	if s.left < 0 && s.then != nil {
		s.then()
		s.then = nil
	}
	return s.Stream.Write(p)
}

// waitInstalled waits until the engine was asked to install the snapshot at i, and of nothing
// after it.
func (m *member) waitInstalled(i wire.Index) {
	m.c.t.Helper()
	poll.Every(time.Millisecond).For(time.Minute).Must(m.c.t, func() error {
		m.mu.Lock()
		defer m.mu.Unlock()
		if n := len(m.installed); n == 0 || m.installed[n-1].Index != i {
			return fmt.Errorf("snapshot %d was not installed; failed %v", i, m.failed)
		}
		return nil
	})
}

// deliverWhenFree tries again while the receiver is overloaded, as the loop does. On a slow disk,
// streams that were cut keep their slots until their parts are synced.
func (m *member) deliverWhenFree(to wire.NodeID, i wire.Index) (err error) {
	poll.Every(10*time.Millisecond).For(time.Minute).Wait(context.Background(), func() bool {
		err = m.carry(to, i, 5)
		reset, ok := errors.AsType[*quictransport.ResetError](err)
		return !ok || reset.Reason != quictransport.ReasonOverload
	})
	return err
}

// isReconnection reports whether an attempt has failed because the transport has changed to another
// connection. After a cut both sides dial, and the second connection may replace the first when
// that carries the stream already. A busy machine may also keep a side silent for too long.
func isReconnection(err error) bool {
	closed, isClosed := errors.AsType[*quictransport.CloseError](err)
	return isClosed && (closed.Reason == quictransport.ReasonDuplicate || closed.Reason == quictransport.ReasonSilence)
}

// Over real connections that are cut at 20 random points, with receivers that are killed there,
// with senders that take turns: what is sent in all is less than a fifth above the snapshot.
func TestOverQUIC(t *testing.T) {
	const size = 4000 * chunk
	for name, cut := range map[string]func(c *cluster, sender, receiver *member){
		"connection cut":  func(_ *cluster, sender, _ *member) { sender.cut() },
		"receiver killed": func(_ *cluster, _, receiver *member) { receiver.kill() },
		"another sender": func(c *cluster, sender, _ *member) {
			sender.cut()
			c.members[0], c.members[2] = c.members[2], c.members[0]
		},
		"receiver's silence": func(_ *cluster, _, receiver *member) { receiver.cut() },
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, 3)
			receiver := c.members[1]
			for _, m := range []*member{c.members[0], c.members[2]} {
				m.make(10, size)
				m.make(20, size) // a newer one is offered later: the partial one is preferred
			}

			rng := rand.New(rand.NewPCG(11, uint64(len(name))))
			cuts := 0
			for attempt := 0; cuts < 20 && attempt < 30; attempt++ {
				sender, cutsBefore := c.members[0], cuts
				sender.wrap = func(s Stream) Stream {
					return &countingStream{Stream: s, left: 200 + rng.IntN(size/22), then: func() {
						cuts++
						cut(c, sender, receiver)
					}}
				}
				err := sender.deliverWhenFree(receiver.id, 10)
				if err == nil {
					t.Fatal("it got there although it was cut")
				}
				if cuts == cutsBefore && !isReconnection(err) {
					t.Fatalf("attempt %d has failed before its cut: %v", attempt, err)
				}
				sender.wrap = nil
			}

			err := c.members[0].deliverWhenFree(receiver.id, 20)
			if isReconnection(err) {
				err = c.members[0].deliverWhenFree(receiver.id, 20)
			}
			must(t, err)
			receiver.waitInstalled(10)
			receiver.check(10, size)
			sent := c.members[0].Stats().SentBytes + c.members[2].Stats().SentBytes
			t.Logf("%d cuts, %d bytes sent for %d", cuts, sent, size)
			if cuts != 20 || sent > size*12/10 || sent < size {
				t.Errorf("%d cuts, %d bytes sent for a snapshot of %d", cuts, sent, size)
			}
		})
	}
}

// A node that stops waits for no peer that stalls, whichever of courier and transport goes first,
// and the peer learns that it stops.
func TestCloseOverQUIC(t *testing.T) {
	for name, stop := range map[string]func(m *member){
		"courier first": func(m *member) {
			m.Close()
			_ = m.transport.Close(context.Background())
		},
		"transport first": func(m *member) {
			_ = m.transport.Close(context.Background())
			m.Close()
		},
	} {
		for _, receives := range []bool{false, true} {
			t.Run(name, func(t *testing.T) {
				c := newCluster(t, 2)
				sender, receiver := c.members[0], c.members[1]
				sender.make(10, 8<<20)
				var once sync.Once
				under := make(chan struct{})
				received := make(chan error, 1)
				stopping := sender
				if receives { // from a sender that stalls
					stopping = receiver
					sender.wrap = func(s Stream) Stream {
						return &countingStream{Stream: s, left: 1 << 20, then: func() {
							close(under)
							// answers, and then why there are no more
							_, err := s.Read(make([]byte, 1<<20))
							for err == nil {
								_, err = s.Read(make([]byte, 1<<20))
							}
							received <- err
						}}
					}
				} else { // to a receiver that reads no more
					serve := func(ctx context.Context, s Stream) {
						if b, err := readFrame(s); err != nil || len(b) == 0 {
							t.Error(err)
						}
						writeReply(s, &greetingReply{stamp: receiver.fence.Stamp(), index: 10})
						once.Do(func() { close(under) })
						<-ctx.Done()
						_, err := s.Read(make([]byte, 1))
						for err == nil {
							_, err = s.Read(make([]byte, 1<<20))
						}
						received <- err
					}
					receiver.serve.Store(&serve)
				}

				x := sender.send(receiver.id, 10, 1)
				<-under
				began := time.Now()
				stop(stopping)
				// waiting for the peer would take ten seconds or more
				if d := time.Since(began); d > 8*time.Second {
					t.Errorf("it took %v", d)
				}

				if err := <-x.ended; err == nil {
					t.Error("it ended well")
				}
				var reset *quictransport.ResetError
				var closed *quictransport.CloseError
				switch err := <-received; {
				case errors.As(err, &reset) && reset.Reason == quictransport.ReasonShutdown:
				case errors.As(err, &closed) && closed.Reason == quictransport.ReasonShutdown:
				default:
					t.Errorf("the peer heard %v", err)
				}
			})
		}
	}
}

// A refusal in the middle of the data reaches the sender, though it is writing.
func TestRefusedMidTransferOverQUIC(t *testing.T) {
	c := newCluster(t, 2)
	sender, receiver := c.members[0], c.members[1]
	sender.make(10, 1<<20)
	sender.wrap = func(s Stream) Stream {
		return &countingStream{Stream: s, left: 1 << 19, then: func() { receiver.fence.Apply(6) }}
	}
	var refused *snapshotstream.RefusedError
	err := sender.carry(2, 10, 1)
	if !errors.As(err, &refused) || refused.Reason != snapshotstream.ReasonStale {
		t.Error(err)
	}

	sender.wrap = nil
	sender.fence.Apply(6)
	if err := sender.carry(2, 10, 1); err != nil || sender.Stats().Resumed != 1 {
		t.Errorf("%v, %+v", err, sender.Stats())
	}
	receiver.waitInstalled(10)
	receiver.check(10, 1<<20)
}

// Two transfers share 320 kbit/s, or a quarter of that. QUIC's reads and writes are interrupted
// many times in each chunk, and must go on without losing a byte.
func TestTwoSnapshotsShareAThinPathOverQUIC(t *testing.T) {
	const size = 2*snapshotstream.DefaultChunk + 1
	for _, rate := range []int{40_000, 10_000} {
		synctest.Test(t, func(t *testing.T) {
			sim := quictest.NewNetwork(50 * time.Millisecond)
			t.Cleanup(sim.Close)
			c := newClusterOn(t, 2, func(id wire.NodeID) net.PacketConn {
				return sim.Listen(t, fmt.Sprintf("10.0.0.%d:7000", id))
			})
			a, b := c.members[0], c.members[1]
			a.useChunks(snapshotstream.DefaultChunk)
			<-a.up
			sim.Limit(a.addr, rate)

			var transfers sync.WaitGroup
			for _, g := range []wire.GroupID{group, group + 1} {
				a.makeOf(g, 20, size)
				m := announce(1, 2, 20)
				m.Group = g
				transfers.Go(func() {
					silence, err := a.sendAndWatch(m)
					if err != nil || silence > 5*time.Second {
						t.Errorf("at %d B/s: no progress for %v, and the result is %v", rate, silence, err)
					}
				})
			}
			transfers.Wait()
			b.check(20, size)
		})
	}
}
