//go:build integration

package keyspaces_test

import (
	"context"
	"encoding/binary"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/testutil/poll"
	"flotilla/server/etcd/etcdtest"
)

// shortageLog counts the lines that announce a shortage.
type shortageLog struct{ atomic.Int32 }

func (l *shortageLog) Write(line []byte) (int, error) {
	l.Add(int32(strings.Count(string(line), "keyspaces may not grow")))
	return len(line), nil
}

func TestAShortageLeavesTheNeighbourWritableAndIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var logged shortageLog
		c := etcdtest.Simulate(t, etcdtest.Options{
			Host: func(cfg *flotilla.Config) { cfg.Logger = slog.New(slog.NewTextHandler(&logged, nil)) },
		})
		a, _, node := c.Create("a"), c.Create("b"), c.Node(1)
		var headroom atomic.Int64
		headroom.Store(10 << 20)
		node.Host.Handle("flotilla.room", func(context.Context, flotilla.NodeID, []byte) ([]byte, error) {
			return binary.AppendVarint(
				binary.AppendUvarint(binary.AppendVarint(nil, headroom.Load()), uint64(a)), 50<<20,
			), nil
		})
		kv := map[string]pb.KVClient{"a": pb.NewKVClient(c.Dial(1, "a")), "b": pb.NewKVClient(c.Dial(1, "b"))}
		put := func(keyspace string) error {
			_, err := kv[keyspace].Put(t.Context(), &pb.PutRequest{Key: []byte("k")})
			return err
		}
		await := func(what string, condition func() bool) {
			t.Helper()
			if !poll.Every(50*time.Millisecond).For(time.Minute).Wait(t.Context(), condition) {
				t.Fatalf("never %s: %v", what, node.Keyspaces.Findings())
			}
		}
		var found []protocol.Finding
		await("refused, reported and logged", func() bool {
			err := put("a")
			found = node.Keyspaces.Findings()
			return err != nil && strings.Contains(err.Error(), "space exceeded") && found != nil && logged.Load() > 0
		})
		const text = "disks are nearly full on node 1 (largest there: keyspace a): puts and grants are refused in keyspace a"
		if f := found[0]; f.Level != protocol.LevelFault || f.Text != text || f.Next == "" {
			t.Errorf("%+v", f)
		}

		if list := node.Keyspaces.Figures(); list[0].State != protocol.GroupDisksFull || list[1].State != "" {
			t.Errorf("a is %q, and b is %q", list[0].State, list[1].State)
		}
		await("a put of the neighbour", func() bool { return put("b") == nil })
		headroom.Store(1 << 30)
		await("over", func() bool { return node.Keyspaces.Findings() == nil && put("a") == nil })
		if n := logged.Load(); n != 1 {
			t.Errorf("the shortage was logged %d times", n)
		}
	})
}

// A node whose disk is full cannot store a new epoch, so its peers refuse its calls. It must not
// mistake its own shortage for theirs.
func TestANodeThatIsFencedOffReportsNoShortage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3})
		c.Create("a")
		var asked atomic.Int32
		for id := flotilla.NodeID(2); id <= 3; id++ {
			c.Node(id).Host.Handle(
				"flotilla.room",
				func(_ context.Context, from flotilla.NodeID, _ []byte) ([]byte, error) {
					if from == 1 {
						asked.Add(1)
					}
					return nil, &flotilla.Error{Code: flotilla.CodeStaleEpoch}
				},
			)
		}

		node := c.Node(1)
		node.Host.Handle("flotilla.room", func(context.Context, flotilla.NodeID, []byte) ([]byte, error) {
			return binary.AppendVarint(nil, 0), nil
		})
		kv := pb.NewKVClient(c.Dial(1, "a"))
		poll.Every(50*time.Millisecond).For(time.Minute).Until(t, "the disk is asked six times", func() bool {
			// starts a survey if the last is old
			_, _ = kv.Put(t.Context(), &pb.PutRequest{Key: []byte("k")})
			if found := node.Keyspaces.Findings(); found != nil {
				t.Fatalf("after %d calls: %+v", asked.Load(), found)
			}
			return asked.Load() >= 6
		})
	})
}
