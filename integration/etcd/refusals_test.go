package etcd

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"flotilla/integration/etcd/rig"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
)

var agedTokens = flag.Bool("aged-tokens", false, "let TestRefusalsSameAsEtcd wait six minutes for a token to end")

// TestRefusalsSameAsEtcd compares the errors for callers who have no valid token, or too few
// rights. The keyspace is closed, so the node refuses most of them itself. In TestSameAsEtcd every
// caller reaches the keyspace.
func TestRefusalsSameAsEtcd(t *testing.T) { besideEachRelease(t, compareClosed) }

func compareClosed(t *testing.T, r release) {
	onlyFlotilla(t)
	random := &requests{Rand: rand.New(rand.NewPCG(1, 1)), release: r, revision: 1}
	g := &randomRun{pair: startPair(t, r), random: random}
	if *agedTokens {
		g.etcd.node.AddFlags("--auth-token-ttl", "300")
		g.restartEtcd()
	}

	g.startUsers()
	g.subject.node.AddFlags("--etcd-unsafe-plaintext") // loopback then gives no rights
	g.restart(false)
	const ended, limited, idle = "alice", "bob", "carol@example.com"
	g.changePassword(ended, true)
	for user, why := range map[string]error{
		nobody:  rpctypes.ErrUserEmpty,
		forger:  rpctypes.ErrInvalidAuthToken,
		ended:   rpctypes.ErrInvalidAuthToken,
		limited: rpctypes.ErrPermissionDenied,
	} {
		g.compareRefusals(user, why)
	}
	if *agedTokens {
		for range 6 {
			time.Sleep(time.Minute)
			// a token in use does not expire
			g.compareRefusals(limited, rpctypes.ErrPermissionDenied)
		}
		g.compareRefusals(idle, rpctypes.ErrInvalidAuthToken)
	}
}

// compareRefusals makes calls of each service as user, who is refused a read for the reason why.
func (g *randomRun) compareRefusals(user string, why error) {
	defer g.actAs(user)()
	read := &pb.RangeRequest{Key: []byte("z")}
	_, err := call[*pb.RangeResponse](g.pair, pb.KV_Range_FullMethodName, read)
	if fmt.Sprint(rpctypes.Error(err)) != why.Error() {
		g.t.Errorf("etcd answers %q with %v, want %v", user, err, why)
	}

	flat := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: read}}}}
	for _, c := range []struct {
		method, path string
		request      proto.Message
	}{
		{pb.KV_Put_FullMethodName, "kv/put", &pb.PutRequest{Key: read.Key}},
		{pb.KV_DeleteRange_FullMethodName, "kv/deleterange", &pb.DeleteRangeRequest{Key: read.Key}},
		{pb.KV_Txn_FullMethodName, "kv/txn", flat},
		{pb.KV_Txn_FullMethodName, "kv/txn", &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: flat}}}}},
		{pb.KV_Compact_FullMethodName, "kv/compaction", &pb.CompactionRequest{Revision: 1}},
		{pb.Lease_LeaseRevoke_FullMethodName, "lease/revoke", &pb.LeaseRevokeRequest{ID: 7}},
		{pb.Maintenance_HashKV_FullMethodName, "maintenance/hashkv", &pb.HashKVRequest{}},
		{pb.Auth_UserList_FullMethodName, "auth/user/list", &pb.AuthUserListRequest{}},
		{pb.Auth_RoleAdd_FullMethodName, "auth/role/add", &pb.AuthRoleAddRequest{Name: "new"}},
	} {
		if g.senderOf(c.request) != user {
			continue
		}
		_, _ = call[*emptypb.Empty](g.pair, c.method, c.request) // call reports any difference
		g.post("/v3/"+c.path, g.json(c.request))
	}

	renewal := &pb.LeaseKeepAliveRequest{ID: 7}
	if g.senderOf(renewal) == user {
		_, _ = call[*pb.LeaseKeepAliveResponse](g.pair, pb.Lease_LeaseKeepAlive_FullMethodName, renewal)
	}
	create := createWatch(&pb.WatchCreateRequest{Key: read.Key})
	_, _ = compareBoth(g.pair, create, func(ctx context.Context, s *side) (r *pb.WatchResponse, _ error) {
		w, err := openWatchStream(ctx, s.conn)
		for i := 0; i < 2 && err == nil; i++ { // the stream outlasts a refusal
			r, err = w.control(ctx, create)
			if err == nil {
				r.Header = nil // a closed keyspace does not reveal its revision
			}
		}
		return r, err
	})
}

func (p *pair) restartEtcd() {
	m := p.etcd.node
	p.etcd.disconnect()
	must(p.t, m.Stop(testContext(p.t)))
	must(p.t, m.Start())
	p.moveTo(0)
}

// Until it restarts, etcd answers for the revision of a compaction from a cache, with the hash from
// before that compaction.
func TestHashAtACompactionIsThatOfARestartedEtcd(t *testing.T) {
	t.Parallel()
	onlyFlotilla(t)
	p := startPair(t, etcd37)
	for _, s := range p.sides() {
		client := connect(t, rig.Default, s.Endpoints()...)
		put(t, client, "key", "old")
		put(t, client, "key", "new")
	}
	must(t, errorOf(call[*pb.CompactionResponse](
		p,
		pb.KV_Compact_FullMethodName,
		&pb.CompactionRequest{Revision: 3, Physical: true},
	)))
	p.restartEtcd()
	must(t, errorOf(call[*pb.HashKVResponse](p, pb.Maintenance_HashKV_FullMethodName, &pb.HashKVRequest{Revision: 3})))
}
