package source_test

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/internal/testutil/simtcp"
	"flotilla/server/link/source"
)

func TestLookCountsOnlyWhatMayTakeWrites(t *testing.T) {
	const url = "http://127.0.0.1:3000"
	fenced := answer(&pb.StatusResponse{Errors: []string{"memberID:7 alarm:CORRUPT"}})
	for name, c := range map[string]struct {
		method       string
		handler      handler
		seen, served bool
	}{
		"it serves":              {"Range", answerAs(fakeClusterID), true, true},
		"it wants a login":       {"Range", refuse(rpctypes.ErrGRPCUserEmpty), true, false},
		"it has no quorum":       {"Range", refuse(rpctypes.ErrGRPCNoLeader), false, false},
		"a fenced etcd":          {"Range", refuse(rpctypes.ErrGRPCCorrupt), false, false},
		"a fenced keyspace":      {"Status", fenced, false, false},
		"a balancer that fails":  {"Range", refuse(status.Error(codes.Unavailable, "no healthy upstream")), false, false},
		"a balancer that stalls": {"Range", hang, false, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			network := simtcp.NewNetwork(40 * time.Millisecond)
			listener, err := network.Listen("127.0.0.1:3000")
			check(t, err)
			f := &fake{calls: map[string]int{}, handlers: map[string]handler{"": answer(&pb.StatusResponse{})}}
			f.on(c.method, c.handler)
			server := grpc.NewServer(grpc.UnknownServiceHandler(f.serve))
			go func() { _ = server.Serve(listener) }()
			defer server.Stop()

			got, seen := source.Look(t.Context(), source.Config{Endpoints: []string{url}, Dial: network.Dial}, nil)[url]
			if seen != c.seen || got.Served != c.served {
				t.Errorf("%s: seen is %v, with %+v", name, seen, got)
			}
		})
	}
}

func TestSilentPortsCostLookOneSecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		acceptOnly := func(context.Context, string) (net.Conn, error) {
			near, far := net.Pipe()
			t.Cleanup(func() { _ = far.Close() })
			return near, nil
		}
		urls := []string{"https://a:1/keyspace/x", "https://a:1/keyspace/y", "https://b:1", "http://c:1"}
		began := time.Now()
		seen := source.Look(t.Context(), source.Config{Endpoints: urls, Dial: acceptOnly}, nil)
		if took := time.Since(began); len(seen) > 0 || took > 1500*time.Millisecond {
			t.Errorf("got %v after %v", seen, took)
		}
	})
}
