package etcd_test

import (
	"context"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"

	"flotilla"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

func TestATokenOpensOneKeyspaceAtEveryNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		c := etcdtest.Simulate(t, etcdtest.Options{Nodes: 2, Host: func(c *flotilla.Config) { c.Replication = 1 }})
		for _, name := range []string{"a", "default"} {
			c.Create(name)
			enableAuth(t, c, name)
		}

		byAddress := func(node flotilla.NodeID) *grpc.ClientConn {
			return anotherPort(t, c, c.Node(node), etcd.Config{UnsafePlain: true}).Dial(t, "")
		}
		first, second := byAddress(1), byAddress(2)
		token := mustValue(logIn(ctx, first, "root@a", passwordOf("root")))
		as := withToken(ctx, token)
		wantError(t, tryPut(as, second, "k", "in a"), nil)
		got := mustValue(valueAt(
			metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+token),
			c.Dial(1, "a"),
			"k",
		))
		if got != "in a" {
			t.Errorf("keyspace a has %q", got)
		}

		for _, list := range []context.Context{as, ctx} { // Patroni asks before it logs in too
			members := mustValue(pb.NewClusterClient(first).MemberList(list, &pb.MemberListRequest{})).Members
			if len(members) != 2 || members[1].ClientURLs[0] != c.URL(2) {
				t.Errorf("the members are %v", members)
			}
		}

		wantCode(t, tryPut(as, c.Dial(2, "default"), "k", "v"), codes.PermissionDenied, "different keyspaces")

		wantError(t, c.Node(1).Host.Admin().DeleteKeyspace(ctx, "a"), nil)
		wantError(t, tryPut(as, first, "k", "v"), rpctypes.ErrGRPCInvalidAuthToken)
		c.Create("a")
		wantError(t, tryPut(as, c.Dial(1, "a"), "k", "v"), rpctypes.ErrGRPCInvalidAuthToken)
		enableAuth(t, c, "a") // the same user, password and Auth revision as before
		wantError(t, tryPut(as, first, "k", "v"), rpctypes.ErrGRPCInvalidAuthToken)
		eventuallyEquals(t, rpctypes.ErrGRPCInvalidAuthToken, func() error { return tryPut(as, second, "k", "v") })
	})
}
