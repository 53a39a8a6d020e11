//go:build integration

package server_test

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/preflight"
	"flotilla/internal/admin/status/selection"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd/etcdtest"
)

// rest is long enough for rates to fall to zero, and for elections to end.
const rest = time.Minute

func TestPartialSurveySaysWhatTheWholeOneSays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3})
		ctx := testenv.Context(t, rest)
		native, err := client.Dial(ctx, c.NativeConfig(1, pki.AllRights()))
		check(t, err)
		defer native.Close()
		for _, name := range []string{"busy", "suspended", "reused"} {
			c.Create(name)
		}
		_, err = pb.NewKVClient(c.Dial(2, "busy")).Put(ctx, &pb.PutRequest{Key: []byte("k")})
		check(t, err)
		check(t, native.SetKeyspaceSuspended(ctx, "suspended", true))
		kept, err := ops.SetAside.Call(ctx, native, ops.KeyspaceRequest{Keyspace: "reused"})
		check(t, err)
		c.Create("reused")

		selected := map[string][]string{
			"busy":      {"busy"},
			"suspended": {"suspended"},
			"reused":    {"reused", kept.Name},
			kept.Name:   {kept.Name},
			"missing":   nil,
		}
		for _, dead := range []flotilla.NodeID{0, 3, 2} {
			if dead != 0 {
				c.Kill(dead)
			}
			time.Sleep(rest)
			for name, want := range selected {
				compareWithWhole(t, native, name, want)
			}
		}
	})
}

// compareWithWhole compares all that can be asked about one name with the answers for the whole
// cluster. want are the keyspaces that the name selects.
func compareWithWhole(t *testing.T, native *client.Client, name string, want []string) {
	ctx := testenv.Context(t, time.Minute)
	only := selection.With(ctx, selection.Names(name))
	isOther := func(k protocol.KeyspaceStatus) bool { return !slices.Contains(want, k.Name) }
	same := func(what string, whole, part any) {
		if diff := cmp.Diff(fmt.Sprintf("%+v", whole), fmt.Sprintf("%+v", part)); diff != "" {
			t.Errorf("%s of %s (-whole +partial):\n%s", what, name, diff)
		}
	}

	whole, err := native.Survey(ctx)
	check(t, err)
	part, err := native.Survey(only)
	check(t, err)
	if part.Verdict != selection.Partial || len(part.Findings) > 0 || whole.Verdict == selection.Partial {
		t.Errorf("the verdicts are %q and %q, with the findings %v", whole.Verdict, part.Verdict, part.Findings)
	}
	rows := slices.DeleteFunc(whole.Keyspaces, isOther)
	groups := slices.DeleteFunc(whole.Groups, func(g protocol.GroupStatus) bool {
		return g.ID != 0 && !slices.Contains(want, g.Keyspace)
	})
	same("the number of rows", len(want), len(rows))
	same("the rows", rows, part.Keyspaces)
	same("the groups", groups, part.Groups)
	same("the count", whole.KeyspaceTotals.Count, part.KeyspaceTotals.Count)

	if len(want) > 0 {
		shown, _, err := native.ShowKeyspace(ctx, name)
		check(t, err)
		same("the state that is shown", rows[0].State, shown.State)
		same("the revision that is shown", rows[0].Revision, shown.Revision)
	}

	if !whole.Led() {
		return // A list needs the quorum of group 0.
	}
	all, err := native.Keyspaces(ctx)
	check(t, err)
	listed, err := native.Keyspaces(only)
	check(t, err)
	same("the list", slices.DeleteFunc(all, isOther), listed)
}

// countingConn counts the bytes that a node sends.
type countingConn struct {
	net.PacketConn
	sent *atomic.Int64
}

func (c countingConn) WriteTo(datagram []byte, to net.Addr) (int, error) {
	c.sent.Add(int64(len(datagram)))
	return c.PacketConn.WriteTo(datagram, to)
}

// SetReadBuffer and SetWriteBuffer keep quic-go from warning that it cannot enlarge the buffers.
func (countingConn) SetReadBuffer(int) error  { return nil }
func (countingConn) SetWriteBuffer(int) error { return nil }

func TestRequestsForOneKeyspaceDoNotGrowWithTheFleet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sent atomic.Int64
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 3, Host: func(cfg *flotilla.Config) {
			cfg.Conn = countingConn{cfg.Conn, &sent}
		}})
		native, ctx := c.Client(), testenv.Context(t, 10*rest)
		only := selection.With(ctx, selection.Names("default"))
		requests := map[string]func(context.Context) error{
			"status": func(ctx context.Context) error { return errorOf(native.Status(ctx)) },
			"survey": func(ctx context.Context) error { return errorOf(native.Survey(ctx)) },
			"list":   func(ctx context.Context) error { return errorOf(native.Keyspaces(ctx)) },
			"show": func(context.Context) error {
				_, _, err := native.ShowKeyspace(ctx, "default")
				return err
			},
			"preflight check": func(context.Context) error {
				return preflight.Check(ctx, native, preflight.Replacement("default"), "default")
			},
		}
		// The cheapest of some tries counts, because the nodes also talk of other things.
		costs := func() map[string]int64 {
			time.Sleep(rest)
			least := map[string]int64{}
			for what, request := range requests {
				var tries []int64
				for range 5 {
					before := sent.Load()
					check(t, request(only))
					tries = append(tries, sent.Load()-before)
				}
				least[what] = slices.Min(tries)
			}
			return least
		}

		const others = 100
		few := costs()
		for i := range others {
			c.Create(fmt.Sprint("team-", i))
		}
		// One group takes about 20 bytes in a plain status, and more in the other answers.
		for what, bytes := range costs() {
			if bytes > few[what]+10*others {
				t.Errorf("the nodes send %d bytes for a %s, and %d in the small fleet", bytes, what, few[what])
			}
		}
	})
}

func errorOf[T any](_ T, err error) error { return err }
