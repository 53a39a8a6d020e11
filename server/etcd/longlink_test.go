package etcd

import (
	"context"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"
)

const roundTrip = 100 * time.Millisecond

// slowConn delivers each write after half a round trip.
type slowConn struct {
	net.Conn
	queue chan func()
}

func slow(ctx context.Context, c net.Conn) net.Conn {
	s := slowConn{c, make(chan func(), 4096)}
	go func() {
		for {
			select {
			case deliver := <-s.queue:
				deliver()
			case <-ctx.Done():
				return
			}
		}
	}()
	return s
}

func (c slowConn) Write(p []byte) (int, error) {
	due, own := time.Now().Add(roundTrip/2), slices.Clone(p)
	c.queue <- func() {
		time.Sleep(time.Until(due))
		_, _ = c.Conn.Write(own)
	}
	return len(p), nil
}

type wrappingListener struct {
	net.Listener
	wrap func(net.Conn) net.Conn
}

func (l wrappingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return l.wrap(c), nil
}

// sizedResponses answers a range with as many bytes as its limit says.
type sizedResponses struct{ pb.UnimplementedKVServer }

func (sizedResponses) Range(_ context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	return &pb.RangeResponse{Kvs: []*mvccpb.KeyValue{{Value: make([]byte, r.Limit)}}}, nil
}

// roundTrips asks for bursts of responses over a long link, with a minute's pause before each. It
// returns how long each burst took.
func roundTrips(t *testing.T, wrap func(net.Conn) net.Conn, sizes [][]int64) (took []int) {
	socket := bufconn.Listen(1 << 20)
	server := grpc.NewServer(grpc.StaticConnWindowSize(1 << 20))
	pb.RegisterKVServer(server, &sizedResponses{})
	go func() {
		_ = server.Serve(wrappingListener{socket, func(c net.Conn) net.Conn { return wrap(slow(t.Context(), c)) }})
	}()
	client, err := grpc.NewClient("passthrough:///far", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			c, err := socket.Dial()
			return slow(t.Context(), c), err
		}))
	must(t, err)
	defer time.Sleep(time.Second) // for the writes that are in progress
	defer client.Close()
	defer server.GracefulStop()

	for _, burst := range sizes {
		// of fake time; the client would count it as round trip if its ping were held
		time.Sleep(time.Minute)
		began := time.Now()
		for _, size := range burst {
			_, err := pb.NewKVClient(client).Range(t.Context(), &pb.RangeRequest{Limit: size})
			must(t, err)
		}
		took = append(took, int(time.Since(began)/roundTrip))
	}
	return took
}

func TestLargeAnswersAreNoSlowerOverALongLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sizes := [][]int64{{100, 20 << 10, 20 << 10}, {1000 << 10}}
		plain := roundTrips(t, func(c net.Conn) net.Conn { return c }, sizes)
		held := roundTrips(t, func(c net.Conn) net.Conn { return &windowPings{Conn: c} }, sizes)
		if held[1] > plain[1]+2 { // the order of goroutines may cost a round trip
			t.Errorf("the large answer took %d round trips, and %d with plain gRPC", held[1], plain[1])
		}
	})
}
