package etcd_test

import (
	"bytes"
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/host/replica/repair"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc"
	"flotilla/mvcc/watch"
	"flotilla/server/etcd/etcdtest"
)

func wantKeyspaceFinding(t *testing.T, n *etcdtest.Node, code, text string) {
	t.Helper()
	all := n.Keyspaces.Findings()
	if !slices.ContainsFunc(all, func(f protocol.Finding) bool {
		return f.Code == code && strings.Contains(f.Text, text)
	}) {
		t.Errorf("no finding %s with %q in %v", code, text, all)
	}
}

func TestAPanicFailsOnlyItsRequestOrFeed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{Panics: true})
		n, id := c.Node(1), c.Create("default")
		n.Server.SetProposer(func(ctx context.Context, g *flotilla.Group, command []byte) (flotilla.Result, error) {
			if bytes.Contains(command, []byte("plant")) {
				panic("planted")
			}
			return n.Keyspaces.Propose(ctx, g, command)
		})
		conn := c.Dial(1, "default")
		eventuallyEquals(t, nil, func() error { return tryPut(ctx, conn, "k", "v") })
		wantCode(t, tryPut(ctx, conn, "plant", "v"), codes.Internal, "keyspace default: a request panicked")

		watchFrom := func(revision int64) pb.Watch_WatchClient {
			stream := mustValue(pb.NewWatchClient(conn).Watch(ctx))
			create := &pb.WatchCreateRequest{Key: []byte("k"), StartRevision: revision}
			wantError(
				t,
				stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}),
				nil,
			)
			wantError(t, errOf(stream.Recv()), nil)
			return stream
		}
		stream, feed := watchFrom(3), mustValue(n.Keyspaces.Feed(ctx, id))
		defer feed.Release() // so the failed feed still has a user when the next one begins

		fault := guard.Catch(func() error {
			feed.Do(func(*watch.Hub) { panic("planted") })
			return nil
		})
		wantCode(t, errOf(stream.Recv()), codes.Internal, "keyspace default: the watch feed panicked")
		if held := n.Server.InFlight(); held != 0 {
			t.Errorf("the failed calls still hold %d", held)
		}

		stream = watchFrom(3)
		wantError(t, tryPut(ctx, conn, "k", "w"), nil)
		if events := mustValue(stream.Recv()).Events; len(events) != 1 || events[0].Kv.ModRevision != 3 {
			t.Errorf("the resumed watch got %v", events)
		}

		wantKeyspaceFinding(t, n, "panic", "keyspace default: the watch feed")

		n.Host.ReportDamage(id, fault) // as after a panic in a flush
		if r, _ := n.Host.Replica(id); r.Err == nil || repair.Damaged(r.Err) {
			t.Errorf("the replica must be out of service, and not damaged: %v", r.Err)
		}
	})
}

func TestAKeyspaceIsLeftClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var closed []string
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{Host: func(c *flotilla.Config) { c.LeaveClosed = closed }})
		restart := func(names ...string) {
			closed = names
			c.Kill(1)
			c.Restart(1)
			wantError(t, c.Node(1).Host.WaitReady(ctx), nil)
		}
		serves := func(name string) {
			conn := c.Dial(1, name)
			eventuallyEquals(t, nil, func() error { return tryPut(ctx, conn, "k", "v") })
		}
		id := c.Create("a")
		serves("a")
		wantError(t, c.Node(1).Keyspaces.Store().Lookup(id).Flush(), nil)
		path := filepath.Join(c.Node(1).Dir, flotilla.KeyspaceDir, fmt.Sprint(id, ".tree"))
		before := mustValue(os.ReadFile(path))

		restart("a", "unknown")
		serves("default")
		wantCode(t, tryPut(ctx, c.Dial(1, "a"), "k", "w"), codes.Unavailable, "keyspace a is left closed")
		wantKeyspaceFinding(t, c.Node(1), "left_closed", "keyspace a")
		// the store removes files without a machine after a minute
		for range 100 * mvcc.TicksPerSecond {
			c.Node(1).Keyspaces.Store().Tick()
		}

		_ = syncutil.Sleep(ctx, 3*time.Second)
		if !bytes.Equal(mustValue(os.ReadFile(path)), before) {
			t.Error("the file has changed")
		}

		restart()
		serves("a")
		if revision := c.Node(1).Keyspaces.Store().Lookup(id).Summary().Revision; revision != 3 {
			t.Errorf("revision %d after two puts", revision)
		}

		restart("a")
		eventuallyEquals(t, nil, func() error { return c.Node(1).Host.Admin().DeleteKeyspace(ctx, "a") })
		eventuallyEquals(t, fs.ErrNotExist, func() error { return errOf(os.Stat(path)) })
		c.Create("a")
		serves("a")
	})
}
