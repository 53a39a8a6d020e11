//go:build integration

package etcd_test

import (
	"fmt"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/server/etcd/etcdtest"
)

// Puts that come one at a time, to several keyspaces, cost few datagrams and wake-ups. A watch at a
// follower still gets them at once. The block profile covers the whole process, so this test must
// not run in parallel with others.
func TestCostOfLonePuts(t *testing.T) {
	const keyspaces, puts, maxWakeUps = 5, 100, 24
	defer runtime.SetBlockProfileRate(0)
	synctest.Test(t, func(t *testing.T) {
		var datagrams atomic.Int64
		c := etcdtest.Simulate(t, etcdtest.Options{
			Nodes: 3,
			Host:  func(cfg *flotilla.Config) { cfg.Conn = datagramCounter{cfg.Conn, &datagrams} },
		})
		var clients []*watchClient
		for i := range keyspaces {
			name := fmt.Sprint("tenant-", i)
			c.Create(name)
			clients = append(clients, &watchClient{
				T:   t,
				ctx: t.Context(),
				kv:  pb.NewKVClient(c.Dial(c.Leader(name), name)),
			})
		}

		value := string(make([]byte, 512))
		write := func(n int, pause time.Duration) {
			for i := range n {
				clients[i%keyspaces].put("k", value)
				time.Sleep(pause)
			}
		}
		count := func() (sent, appends, syncs float64) {
			for id := range flotilla.NodeID(3) {
				s := c.Node(id + 1).Host.Stats()
				appends = appends + float64(s.Transport.Append.SentFrames)
				syncs = syncs + float64(s.Engine.Commits)
			}
			return float64(datagrams.Load()) / puts, appends / puts, syncs / puts
		}
		runtime.SetBlockProfileRate(1)
		write(4*keyspaces, 100*time.Millisecond)
		sent, appends, syncs := count()
		woken := wakeUps{}
		woken.addProfile(-1)
		write(puts, 2*time.Millisecond)
		woken.addProfile(1)
		if got := float64(woken.total()) / puts; got == 0 || got > maxWakeUps {
			t.Errorf("%.1f wake-ups by timers and channels per put, want at most %d: %v", got, maxWakeUps, woken)
		}

		d, a, s := count()
		// Two appends, two acknowledgements and two commit notices do the work. The other datagrams
		// are heartbeats and QUIC's own acknowledgements.
		t.Logf("per put: %.1f datagrams, %.1f append frames, %.1f syncs", d-sent, a-appends, s-syncs)
		if d-sent > 10.5 || a-appends > 4.5 || s-syncs > 3.2 {
			t.Error("want at most 10.5, 4.5 and 3.2")
		}

		w := clients[0]
		var err error
		w.stream, err = pb.NewWatchClient(c.Dial(c.Leader("tenant-0")%3+1, "tenant-0")).Watch(w.ctx)
		w.check(err)
		for i := range 5 {
			revision, answered := w.put("k", ""), time.Now()
			if i == 0 {
				w.create(&pb.WatchCreateRequest{Key: []byte("k"), PrevKv: true, StartRevision: revision})
			}
			w.expectRun(revision-1, revision)
			if time.Since(answered) > 5*time.Millisecond {
				t.Errorf("event %d came %v after the answer to its put", i, time.Since(answered))
			}
		}
	})
}
