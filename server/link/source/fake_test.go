package source_test

import (
	"context"
	"fmt"
	"net"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/testutil/simtcp"
	"flotilla/internal/testutil/testenv"
	"flotilla/server/link/source"
)

const fakeClusterID = 7

// fake is a member that answers every call with only a header, unless a test has set a handler.
type fake struct {
	server   *grpc.Server
	listener net.Listener

	mu       sync.Mutex
	handlers map[string]handler // by the method's last name; "" stands for all others
	calls    map[string]int
}

type handler func(grpc.ServerStream) error

func answer(messages ...any) handler {
	return func(s grpc.ServerStream) (err error) {
		for _, m := range messages {
			err = s.SendMsg(m)
		}
		return err
	}
}

func answerAs(cluster uint64) handler {
	return answer(&pb.PutResponse{Header: &pb.ResponseHeader{ClusterId: cluster, Revision: 42}})
}

func refuse(err error) handler { return func(grpc.ServerStream) error { return err } }

func hang(s grpc.ServerStream) error {
	<-s.Context().Done()
	return s.Context().Err()
}

func (f *fake) on(method string, h handler) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.handlers[method] = h
}

func (f *fake) limit(bytesPerSecond int) { simtcp.Limit(f.listener, bytesPerSecond) }

func (f *fake) stall() { simtcp.Stall(f.listener) }

func (f *fake) count(method string) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.calls[method]
}

func (f *fake) serve(_ any, s grpc.ServerStream) error {
	name, _ := grpc.Method(s.Context())
	f.mu.Lock()
	f.calls[path.Base(name)]++
	h := f.handlers[path.Base(name)]
	if h == nil {
		h = f.handlers[""]
	}
	f.mu.Unlock()
	return h(s)
}

// fakeSource starts members on a simulated network, and returns them with their client.
func fakeSource(
	t *testing.T,
	members int,
	cfg source.Config,
	options ...grpc.ServerOption,
) (fakes []*fake, _ *source.Client) {
	network := simtcp.NewNetwork(0)
	for i := range members {
		listener, err := network.Listen(fmt.Sprintf("127.0.0.1:%d", 3000+i))
		check(t, err)
		f := &fake{
			listener: listener,
			calls:    map[string]int{},
			handlers: map[string]handler{
				"":       answerAs(fakeClusterID),
				"Status": answer(&pb.StatusResponse{Version: "3.5.21"}),
			},
		}
		f.server = grpc.NewServer(append(options, grpc.UnknownServiceHandler(f.serve))...)
		go func() { _ = f.server.Serve(listener) }()
		t.Cleanup(f.server.Stop)
		fakes, cfg.Endpoints = append(fakes, f), append(cfg.Endpoints, listener.Addr().String())
	}
	cfg.Dial = network.Dial
	return fakes, connect(t, cfg)
}

func connect(t *testing.T, cfg source.Config) *source.Client {
	t.Helper()
	c, err := source.New(cfg)
	check(t, err)
	t.Cleanup(c.Close)
	return c
}

// writeFiles writes pairs of a name and a content into dir, and returns dir.
func writeFiles(t *testing.T, dir string, pairs ...string) string {
	t.Helper()
	for ; len(pairs) > 0; pairs = pairs[2:] {
		check(t, os.WriteFile(filepath.Join(dir, pairs[0]), []byte(pairs[1]), 0o600))
	}
	return dir
}

func errOf[T any](_ T, err error) error { return err }

var check = testenv.Must

// secret is in every password of these tests, and must be in no error.
const secret = "hunter2"

func wantError(t *testing.T, err error, kind source.Kind, text string) {
	t.Helper()
	if err == nil || source.KindOf(err) != kind || !strings.Contains(err.Error(), text) ||
		strings.Contains(err.Error(), secret) {
		t.Errorf("got %q: %v; want %q with %q", source.KindOf(err), err, kind, text)
	}
}

func forward(ctx context.Context, c *source.Client, method string, request proto.Message) source.Result {
	encoded, _ := proto.Marshal(request)
	return c.Forward(ctx, method, encoded)
}

func put(ctx context.Context, c *source.Client, key string, size int) source.Result {
	return forward(ctx, c, pb.KV_Put_FullMethodName, &pb.PutRequest{Key: []byte(key), Value: make([]byte, size)})
}
