//go:build integration

package etcd_test

import (
	"fmt"
	"net"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"

	"flotilla"
	"flotilla/internal/util/ticks"
	"flotilla/server/etcd/etcdtest"
)

// datagramCounter counts what a socket sends.
type datagramCounter struct {
	net.PacketConn
	sent *atomic.Int64
}

func (c datagramCounter) WriteTo(b []byte, to net.Addr) (int, error) {
	c.sent.Add(1)
	return c.PacketConn.WriteTo(b, to)
}

// wakeUps counts the ends of waits for a timer or a channel, by the function of flotilla that
// waited. It needs the block profile.
type wakeUps map[string]int64

// during adds those of the next d.
func (w wakeUps) during(d time.Duration) {
	w.addProfile(-1)
	time.Sleep(d)
	w.addProfile(1)
}

func (w wakeUps) addProfile(sign int64) {
	synctest.Wait()
	n, _ := runtime.BlockProfile(nil)
	records := make([]runtime.BlockProfileRecord, n+100)
	n, _ = runtime.BlockProfile(records)
	for _, r := range records[:n] {
		if name := waiterIn(r.Stack()); name != "" {
			w[name] += sign * r.Count
			if w[name] == 0 {
				delete(w, name)
			}
		}
	}
}

// waiterIn returns "" for a wait in a library, for a lock, or in the simulated network.
func waiterIn(stack []uintptr) string {
	for frames := runtime.CallersFrames(stack); ; {
		frame, _ := frames.Next()
		switch pkg, _, _ := strings.Cut(frame.Function, "."); {
		case pkg == "runtime", pkg == "flotilla/internal/util/syncutil", pkg == "flotilla/internal/util/ticks":
		case strings.HasPrefix(pkg, "flotilla") && !strings.HasSuffix(pkg, "test"):
			return frame.Function
		default:
			return ""
		}
	}
}

func (w wakeUps) total() (sum int64) {
	for _, n := range w {
		sum += n
	}
	return sum
}

// The block profile covers the whole process, so this test must not run in parallel with others.
func TestIdleNodesWakeOnlyOnSharedTicks(t *testing.T) {
	const nodes, sharedTicks = 3, 20
	defer runtime.SetBlockProfileRate(0)
	synctest.Test(t, func(t *testing.T) {
		// a plain timer that starts with the node falls between the shared ticks
		time.Sleep(ticks.Interval / 2)
		var sent atomic.Int64
		c := etcdtest.Simulate(t, etcdtest.Options{
			Nodes: nodes,
			Host:  func(cfg *flotilla.Config) { cfg.Conn = datagramCounter{cfg.Conn, &sent} },
		})
		ctx := metadata.AppendToOutgoingContext(
			t.Context(), rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader,
		)
		for i := range flotilla.NodeID(2 * nodes) {
			name := fmt.Sprint("tenant-", i)
			c.Create(name)
			watch, err := pb.NewWatchClient(c.Dial(i%nodes+1, name)).Watch(ctx)
			if err == nil {
				_ = watch.Send(&pb.WatchRequest{
					RequestUnion: &pb.WatchRequest_CreateRequest{
						CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")},
					},
				})
				_, err = watch.Recv() // it fails if Send has
			}
			must(t, err)
		}

		time.Sleep(15 * time.Second) // the groups fall asleep
		runtime.SetBlockProfileRate(1)
		// Waits that began before the profile must end first. The count then starts just before a
		// shared tick.
		time.Sleep(time.Until(time.Now().Add(3*time.Second).Truncate(ticks.Interval)) - time.Microsecond)

		// by then the responses to a shared tick's messages have come
		const replyDelay = 10 * time.Millisecond
		on, off := wakeUps{}, wakeUps{}
		sent.Store(0)
		for range sharedTicks {
			on.during(replyDelay)
			off.during(ticks.Interval - replyDelay)
		}

		t.Logf("%d datagrams; %d wake-ups on the ticks: %v; between them: %v", sent.Load(), on.total(), on, off)
		if off.total() > nodes { // work that is done once a minute needs no shared tick
			t.Errorf("%d wake-ups between the ticks: use package ticks", off.total())
		}

		workers := int64(min(runtime.GOMAXPROCS(0), 8))
		if got, limit := on.total()/(nodes*sharedTicks), 11+workers; got > limit || got == 0 {
			t.Errorf("%d wake-ups per node and tick, want 1 to %d", got, limit)
		}
		// There are six beacons, two heartbeats and two answers. At worst each travels alone, and
		// eight datagrams acknowledge them.
		if got := sent.Load() / sharedTicks; got > 18 {
			t.Errorf("%d datagrams per tick", got)
		}
	})
}
