package server

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"flotilla"
	"flotilla/client"
	"flotilla/client/protocol"
	"flotilla/internal/testutil/testenv"
	"flotilla/raft/wire"
)

// TestAdministrationOverQUIC: each method of the client sends the operation that its name says, and
// returns the node's answer.
func TestAdministrationOverQUIC(t *testing.T) {
	c := newCluster(t, newBackend(1), 1, defaultLimits())
	cl := c.dial(t)
	ctx := t.Context()
	for name, step := range map[string]struct {
		do   func() error
		want protocol.Admin
	}{
		"add":    {func() error { return cl.AddNode(ctx, 2, "a:1") }, protocol.Admin{Op: protocol.OpAddNode, Node: 2, Text: "a:1"}},
		"remove": {func() error { return cl.RemoveNode(ctx, 2) }, protocol.Admin{Op: protocol.OpRemoveNode, Node: 2}},
		"force":  {func() error { return cl.ForceRemoveNode(ctx, 2) }, protocol.Admin{Op: protocol.OpForceRemoveNode, Node: 2}},
		"safe drain": {
			func() error { return cl.DrainNodeIfSafe(ctx, 2) },
			protocol.Admin{Op: protocol.OpDrainNode, Node: 2, Text: protocol.DrainIfSafe},
		},
		"drain":    {func() error { return cl.DrainNode(ctx, 2) }, protocol.Admin{Op: protocol.OpDrainNode, Node: 2}},
		"undrain":  {func() error { return cl.UndrainNode(ctx, 2) }, protocol.Admin{Op: protocol.OpUndrainNode, Node: 2}},
		"move":     {func() error { return cl.MoveNode(ctx, 2, "b:1") }, protocol.Admin{Op: protocol.OpMoveNode, Node: 2, Text: "b:1"}},
		"delete":   {func() error { return cl.DeleteGroup(ctx, 5) }, protocol.Admin{Op: protocol.OpDeleteGroup, Group: 5}},
		"transfer": {func() error { return cl.TransferLeader(ctx, 5, 2) }, protocol.Admin{Op: protocol.OpTransfer, Group: 5, Node: 2}},
		"token": {func() error {
			token, err := cl.JoinToken(ctx)
			if token != "secret" {
				t.Errorf("token %q", token)
			}
			return err
		}, protocol.Admin{Op: protocol.OpJoinToken}},
		"create": {func() error {
			g, err := cl.CreateGroup(ctx, "queue", []wire.NodeID{1, 2})
			if g != 7 {
				t.Errorf("made group %d, want 7", g)
			}
			return err
		}, protocol.Admin{Op: protocol.OpCreateGroup, Text: "queue", Voters: []wire.NodeID{1, 2}}},
	} {
		if err := step.do(); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if diff := cmp.Diff(&step.want, c.nodes[0].lastAdmin.Load(), cmpopts.EquateEmpty()); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}

// TestAdministrationRefused: a refusal reaches the administrator with its reason, and at once; a
// node that is behind in epochs is asked until it has caught up.
func TestAdministrationRefused(t *testing.T) { synctest.Test(t, testAdministrationRefused) }

func testAdministrationRefused(t *testing.T) {
	c := newSimulatedCluster(t, newBackend(1), 1, defaultLimits())
	cl := must[*client.Client](t)(c.dialSimulated(t, 0))
	var e *client.Error
	err := cl.RemoveNode(t.Context(), 1)
	if !errors.As(err, &e) || e.Code != "unsafe" || e.Class != protocol.ClassFenced ||
		!strings.Contains(e.Message, "there would be no quorum in groups 1") {
		t.Errorf("unsafe: %v", err)
	}
	ctx := testenv.Context(t, time.Second)
	if err := cl.DrainNode(ctx, 1); !errors.As(err, &e) || e.Code != "stale_epoch" || ctx.Err() == nil {
		t.Errorf("behind: %v, %v", err, ctx.Err())
	}
}

// An operation of a newer client is a bad request, not a bad frame that ends the connection.
func TestUnknownOperationIsRefused(t *testing.T) {
	q := protocol.Request{Kind: protocol.KindAdmin, Admin: protocol.Admin{Op: 200}}
	check(t, protocol.DecodeRequest(protocol.AppendRequest(nil, &q), &q))
	_, _, err := (node{host: &flotilla.Host{}}).Administer(t.Context(), q.Admin)
	if wire.CodeOf(err) != wire.CodeBadRequest {
		t.Errorf("got %v, want a bad request", err)
	}
}
