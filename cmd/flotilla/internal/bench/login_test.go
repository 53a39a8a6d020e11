package bench

import (
	"context"
	"fmt"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

func TestBenchRepeatsACallOnlyIfItsTokenWasRefused(t *testing.T) {
	var tokens []string
	logins := 0
	answers := []error{nil, rpctypes.ErrGRPCTimeout, rpctypes.ErrGRPCInvalidAuthToken, nil}
	server := func(ctx context.Context, _ string, _, response any, _ *grpc.ClientConn, _ ...grpc.CallOption) error {
		if r, ok := response.(*pb.AuthenticateResponse); ok {
			logins++
			r.Token = fmt.Sprint(logins)
			return nil
		}
		md, _ := metadata.FromOutgoingContext(ctx)
		tokens = append(tokens, md.Get(rpctypes.TokenFieldNameGRPC)...)
		return answers[len(tokens)-1]
	}
	e := &login{user: "u", password: "p"}
	for _, want := range []error{nil, rpctypes.ErrGRPCTimeout, nil} {
		if err := e.callAsUser(t.Context(), pb.KV_Put_FullMethodName, nil, nil, nil, server); err != want {
			t.Errorf("got %v, want %v", err, want)
		}
	}
	if !slices.Equal(tokens, []string{"1", "1", "1", "2"}) {
		t.Errorf("the calls had the tokens %q", tokens)
	}
}
