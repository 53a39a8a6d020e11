package bench

import (
	"context"
	"net"
	"testing"
	"time"

	"flotilla/cmd/flotilla/internal/etcdclient"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// sizedMember is a member of an etcd of five, with a quota of 100 bytes.
type sizedMember struct {
	pb.UnimplementedMaintenanceServer
	pb.UnimplementedClusterServer
	size int64
}

func (m *sizedMember) Status(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error) {
	return &pb.StatusResponse{DbSize: m.size, DbSizeQuota: 100}, nil
}

func (*sizedMember) MemberList(context.Context, *pb.MemberListRequest) (*pb.MemberListResponse, error) {
	return &pb.MemberListResponse{Members: []*pb.Member{{}, {}, {}, {}, {}}}, nil
}

func TestBenchTakesNoMemberForTheWholeEtcd(t *testing.T) {
	etcd := &tenant{}
	for _, size := range []int64{10, 90, 20} {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		server, member := grpc.NewServer(), &sizedMember{size: size}
		pb.RegisterMaintenanceServer(server, member)
		pb.RegisterClusterServer(server, member)
		go func() { _ = server.Serve(listener) }()
		t.Cleanup(server.Stop)
		etcd.endpoints = append(etcd.endpoints, &etcdclient.Endpoint{Addr: listener.Addr().String()})
	}

	b := &loadRun{tenants: []*tenant{etcd}}
	b.Timeout = time.Minute
	if err := b.readFreeQuota(t.Context(), etcd); err != nil || etcd.freeQuota != 10 {
		t.Errorf("%d bytes are free, %v; the fullest member has 10", etcd.freeQuota, err)
	}

	err := b.countMembers(t.Context(), etcd)
	b.addUnnamedMembers()
	if err != nil || len(b.meter.servers) != 2 {
		t.Errorf("%d members count as unread, %v; want 2", len(b.meter.servers), err)
	}
}
