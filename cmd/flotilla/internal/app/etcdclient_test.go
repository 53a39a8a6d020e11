package app

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"flotilla/cmd/flotilla/internal/exit"
	"flotilla/cmd/flotilla/internal/shell"
	"flotilla/internal/format/mvccwire"
)

// fakeEtcd is an etcd port with the failures that a real node shows only in a race.
type fakeEtcd struct {
	pb.UnimplementedKVServer
	pb.UnimplementedWatchServer
	clusterID uint64
	putErr    error
	puts      atomic.Int64
	// responses are sent to a watch after it is created. Then the stream breaks.
	responses []*pb.WatchResponse
	// watchedFrom is the start revision of the last watch.
	watchedFrom atomic.Int64
}

func (f *fakeEtcd) Range(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error) {
	return &pb.RangeResponse{Header: &pb.ResponseHeader{ClusterId: f.clusterID}}, nil
}

func (f *fakeEtcd) Put(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
	f.puts.Add(1)
	return &pb.PutResponse{}, f.putErr
}

func (f *fakeEtcd) Watch(stream pb.Watch_WatchServer) error {
	request, err := stream.Recv()
	if err != nil {
		return err
	}
	f.watchedFrom.Store(request.GetCreateRequest().StartRevision)
	for _, r := range append(
		[]*pb.WatchResponse{{Created: true, Header: &pb.ResponseHeader{Revision: 10}}},
		f.responses...,
	) {
		if err := stream.Send(r); err != nil {
			return err
		}
	}
	return rpctypes.ErrGRPCStopped
}

func listenOnLoopback(t *testing.T) net.Listener {
	l, err := net.Listen("tcp", shell.Loopback(0))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	return l
}

func (f *fakeEtcd) start(t *testing.T) (addr string) {
	l, server := listenOnLoopback(t), grpc.NewServer()
	pb.RegisterKVServer(server, f)
	pb.RegisterWatchServer(server, f)
	go func() { _ = server.Serve(l) }()
	t.Cleanup(server.Stop)
	return l.Addr().String()
}

// runEtcd runs "flotilla etcd" with these words against the given ports. Its callers must not be
// parallel, because urfave/cli keeps its help flag in a global variable.
func runEtcd(words string, addrs ...string) (code int, output string) {
	var out strings.Builder
	line := "flotilla etcd " + words + " --timeout 1m --etcd-endpoints http://" + strings.Join(addrs, ",http://")
	return run(strings.Fields(line), &shell.Shell{Out: &out, Err: &out}), out.String()
}

func TestWriteGoesToAnotherNodeOnlyIfItWasNotApplied(t *testing.T) {
	for _, c := range []struct {
		err          error
		code, resent int
	}{
		{rpctypes.ErrGRPCNoLeader, exit.OK, 1},
		{rpctypes.ErrGRPCRequestTooManyRequests, exit.OK, 1},
		{rpctypes.ErrGRPCTimeout, exit.Unknown, 0},
		{rpctypes.ErrGRPCStopped, exit.Unknown, 0},
		{status.Error(codes.Unavailable, "error reading from server: EOF"), exit.Unknown, 0},
		{rpctypes.ErrGRPCNoSpace, exit.Unhealthy, 0},
		{rpctypes.ErrGRPCRequestTooLarge, exit.Usage, 0},
		{rpctypes.ErrGRPCPermissionDenied, exit.Auth, 0},
	} {
		first, second := &fakeEtcd{putErr: c.err}, &fakeEtcd{}
		code, output := runEtcd("put k v", first.start(t), second.start(t))
		if resent := int(first.puts.Load()+second.puts.Load()) - 1; code != c.code || resent != c.resent {
			t.Errorf("after %v: exit %d and sent again %d times, want %d and %d: %s",
				c.err, code, resent, c.code, c.resent, output)
		}
	}
}

func TestWritePassesOverASilentNode(t *testing.T) {
	silent, working := listenOnLoopback(t), &fakeEtcd{}
	code, output := runEtcd("put k v", silent.Addr().String(), working.start(t))
	if code != exit.OK || working.puts.Load() != 1 {
		t.Errorf("exit %d after %d puts: %s", code, working.puts.Load(), output)
	}
}

func TestWatchResumesAfterWhatItHasSeen(t *testing.T) {
	for name, c := range map[string]struct {
		seen []*pb.WatchResponse
		want int64
	}{
		"nothing":  {nil, 11},
		"an event": {[]*pb.WatchResponse{{Events: []*mvccpb.Event{{Kv: &mvccpb.KeyValue{Key: []byte("k"), ModRevision: 15}}}}}, 16},
		"progress": {[]*pb.WatchResponse{{Header: &pb.ResponseHeader{Revision: 20}}}, 21},
	} {
		first := &fakeEtcd{responses: c.seen}
		second := &fakeEtcd{responses: []*pb.WatchResponse{{Canceled: true, CompactRevision: 99}}}
		code, output := runEtcd("watch k", first.start(t), second.start(t))
		from := second.watchedFrom.Load()
		if from != c.want || code != exit.Precondition || !strings.Contains(output, "--rev 99") {
			t.Errorf("after %s: resumed at %d, want %d; exit %d: %s", name, from, c.want, code, output)
		}
	}
}

func TestWatchDoesNotResumeInAnotherKeyspace(t *testing.T) {
	first := &fakeEtcd{clusterID: 1}
	second := &fakeEtcd{clusterID: 2, responses: []*pb.WatchResponse{{Canceled: true}}}
	_, output := runEtcd("watch k", first.start(t), second.start(t))
	if !strings.Contains(output, `"code":"other_keyspace"`) {
		t.Error(output)
	}
}

func TestPrefixRange(t *testing.T) {
	for prefix, end := range map[string]string{"a": "b", "a/": "a0", "a\xff": "b", "\xff\xff": "\x00", "": "\x00"} {
		got := mvccwire.PrefixRange([]byte(prefix))
		if string(got.End) != end || prefix != "" && string(got.Key) != prefix {
			t.Errorf("%q: from %q to %q, want to %q", prefix, got.Key, got.End, end)
		}
	}
}
