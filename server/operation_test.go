package server

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"
	"testing/synctest"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/part"
	"flotilla/internal/format/level"
	"flotilla/internal/host/cluster/catalogsync"
	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
	"flotilla/server/backup"
	"flotilla/server/link"
	"flotilla/server/link/standby"
)

type (
	testRequest struct{ Keyspace string }
	testReply   struct{ Node wire.NodeID }
)

var (
	testRead = bindTestCommand(ops.Op{
		Name:   "test look",
		Rights: ops.StatusReaders,
		Retry:  ops.Read,
		Audit:  ops.Quiet,
	})
	testChange = bindTestCommand(ops.Op{
		Name:   "test change",
		Level:  level.Top,
		Rights: ops.Admins,
		Retry:  ops.Once,
		Audit:  ops.LogChange,
	})
	testFuture = bindTestCommand(ops.Op{
		Name:   "test future",
		Level:  level.Top + 1,
		Rights: ops.Admins,
		Retry:  ops.Once,
		Audit:  ops.LogChange,
	})
)

func bindTestCommand(row ops.Op) ops.Command[testRequest, testReply] {
	c := ops.NewCommand[testRequest, testReply](row)
	do := func(_ context.Context, t *task, q testRequest) (testReply, error) {
		return testReply{t.host().NodeID()}, map[string]error{
			"missing": flotilla.ErrNoKeyspace,
			"slow":    context.DeadlineExceeded,
		}[q.Keyspace]
	}
	maps.Copy(handlers, byRow(command(c, do, func(q testRequest) (string, string) { return q.Keyspace, "all" })))
	return c
}

func (n *auditedNode) dial(rights pki.Rights) *client.Client {
	testenv.EmptyPools()
	n.t.Cleanup(testenv.EmptyPools)
	cfg := restrictedClient(n.t, n.ca, rights, auditedAddr)
	cfg.Conn = n.socket()
	c := must[*client.Client](n.t)(client.Dial(n.t.Context(), cfg))
	n.t.Cleanup(func() { _ = c.Close() })
	return c
}

func TestEveryOperationHasAHandler(t *testing.T) {
	ofParts := map[*ops.Op]bool{}
	for _, p := range []part.Part{new(backup.Shipper).Part(), new(link.Manager).Part(), new(standby.Keeper).Part()} {
		for _, h := range p.Handlers {
			ofParts[h.Op] = true
		}
	}
	for op := range ops.All() {
		if handlers[op].serve == nil && !ofParts[op] {
			t.Errorf("%q has no handler: bind one in handlers.go, or in the method Part of its part", op.Name)
		}
	}
}

func TestACommandIsServedAsItsRowSays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startAuditedNode(t)
		admin, reader := n.dial(pki.AllRights()), n.dial(readOnly)
		for _, c := range []struct {
			caller   *client.Client
			command  ops.Command[testRequest, testReply]
			keyspace string
			want     error
			logged   string
		}{
			{reader, testRead, "a", nil, ""},
			{reader, testChange, "a", client.ErrAuth, `"test change" keyspace="" target="" refused`},
			{admin, testChange, "a", nil, `admin "test change" keyspace="a" target="all" ok`},
			{admin, testChange, "missing", client.ErrNotFound, `keyspace="missing" target="all" failed`},
			{admin, testChange, "slow", client.ErrOutcomeUnknown, `keyspace="slow" target="all" unknown`},
		} {
			reply, err := c.command.Call(t.Context(), c.caller, testRequest{c.keyspace})
			events := n.newEvents()
			if !errors.Is(err, c.want) || (err == nil) != (reply.Node == 1) || c.logged == "" && events != "" {
				t.Errorf("%s %s: %+v, %v, logged %q", c.command.Name, c.keyspace, reply, err, events)
			}
			wantText(t, events, c.logged)
		}

		_, err := testFuture.Call(t.Context(), admin, testRequest{"a"})
		wantText(t, fmt.Sprint(err), "flotilla cluster upgrade --finalize")
		wantText(t, n.newEvents(), `"test future" keyspace="a" target="all" failed`)
		_, err = reader.Command(t.Context(), "of a later version", nil)
		wantText(t, fmt.Sprint(err), "the nodes are too old")
		// ["a", true]
		_, err = admin.Command(t.Context(), testChange.Name, []byte{0x92, 0xa1, 'a', 0xc3})
		wantText(t, fmt.Sprint(err), "the nodes are too old")
		wantText(t, n.newEvents(), "failed")
		_, err = admin.Command(t.Context(), testChange.Name, []byte{0xc1})
		wantText(t, fmt.Sprint(err), "the arguments cannot be read")
	})
}

func TestANodeCatchesUpBeforeItRefusesALevel(t *testing.T) {
	for _, c := range []struct {
		cluster level.Level
		failure error
		want    wire.Code
	}{
		{level.Top, nil, 0},
		{0, nil, wire.CodeConflict},
		{0, context.DeadlineExceeded, wire.CodeTimeout},
	} {
		view := new(catalog.View)
		s := &Server{
			view: func() *catalog.View { return view },
			catchUp: func(context.Context, catalogsync.Mode) error {
				view.Upgraded, view.Finalized = true, c.cluster
				return c.failure
			},
		}
		got := s.requireLevel(t.Context(), &ops.Op{Level: level.Top})
		if (got == nil) != (c.want == 0) || got != nil && got.Code != c.want {
			t.Errorf("%+v: %v", c, got)
		}
	}
}

func wantText(t *testing.T, got any, want string) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(got), want) {
		t.Errorf("got %v, want %q", got, want)
	}
}
