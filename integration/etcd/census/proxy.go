package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/stats"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"
)

// proxy stands between a Kubernetes API server and its etcd, to find out what load the API server
// causes. It passes every gRPC call on to etcd, and counts the requests by kind, such as "update
// pods". To measure a period, call forgetRequests at its start and print at its end.
//
// It handles every method as a stream in both directions. Messages that it need not look into are
// decoded as emptypb.Empty, which keeps all unknown fields and so can carry any message.
type proxy struct {
	etcd   *grpc.ClientConn
	server *grpc.Server

	// connections, streams and watches count the connections, watch streams and watches that are
	// open now. events counts the watch events since forgetRequests.
	connections, streams, watches, events atomic.Int64

	mu       sync.Mutex
	requests map[string]counts // by kind
}

// counts has the number of requests of one kind, and the total size of the values that they write.
type counts struct{ count, valueBytes int }

func newProxy(etcd *grpc.ClientConn) *proxy {
	p := &proxy{etcd: etcd, requests: map[string]counts{}}
	p.server = grpc.NewServer(grpc.UnknownServiceHandler(p.pass), grpc.StatsHandler(p),
		// Allow clients to ping every five seconds, as etcd does.
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second}))
	return p
}

// listen serves on the given number of new loopback ports, and returns their URLs.
func (p *proxy) listen(addresses int) (urls []string, err error) {
	for range addresses {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			return nil, err
		}
		go func() { _ = p.server.Serve(l) }()
		urls = append(urls, "http://"+l.Addr().String())
	}
	return urls, nil
}

// pass forwards one call of any method to etcd, and counts its requests.
func (p *proxy) pass(_ any, client grpc.ServerStream) error {
	name, _ := grpc.MethodFromServerStream(client)
	etcd, err := p.etcd.NewStream(client.Context(), &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, name)
	if err != nil {
		return err
	}

	method := path.Base(name)
	go func() {
		// This goroutine forwards the requests, while the rest of pass forwards the answers.
		for request := requestOf(method); client.RecvMsg(request) == nil; request = requestOf(method) {
			p.count(describe(method, request))
			_ = etcd.SendMsg(request) // if this fails, so does etcd.RecvMsg below
		}
		_ = etcd.CloseSend()
	}()
	if method == "Watch" {
		return p.passEvents(etcd, client)
	}

	for err == nil {
		var answer emptypb.Empty
		err = etcd.RecvMsg(&answer)
		if err == nil {
			err = client.SendMsg(&answer)
		}
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

// passEvents forwards the responses of a watch stream, and counts its watches and events.
func (p *proxy) passEvents(etcd grpc.ClientStream, client grpc.ServerStream) error {
	// open counts the watches of this stream, which all end with it.
	var open int64
	p.streams.Add(1)
	defer func() {
		p.streams.Add(-1)
		p.watches.Add(-open)
	}()

	for {
		var r pb.WatchResponse
		if err := etcd.RecvMsg(&r); err != nil {
			return err
		}
		if r.Created {
			open++
			p.watches.Add(1)
		}
		if r.Canceled {
			open--
			p.watches.Add(-1)
		}
		p.events.Add(int64(len(r.Events)))
		if err := client.SendMsg(&r); err != nil {
			return err
		}
	}
}

// requestOf returns an empty message into which to decode a request of the method.
func requestOf(method string) proto.Message {
	switch method {
	case "Range", "RangeStream":
		return new(pb.RangeRequest)
	case "Txn":
		return new(pb.TxnRequest)
	case "Watch":
		return new(pb.WatchRequest)
	case "LeaseGrant":
		return new(pb.LeaseGrantRequest)
	}
	return new(emptypb.Empty)
}

// describe returns the kind of a request, and the size of the value that it writes.
func describe(method string, request proto.Message) (kind string, valueBytes int) {
	switch r := request.(type) {
	case *pb.RangeRequest:
		return describeRange(method, r), 0
	case *pb.TxnRequest:
		// Each write of the API server is a transaction with one comparison and one operation. Any
		// other transaction counts as "txn".
		if len(r.Compare) == 1 && len(r.Success) == 1 {
			return describeWrite(r)
		}
	case *pb.WatchRequest:
		if r.GetProgressRequest() != nil {
			return "progress", 0
		}
	case *pb.LeaseGrantRequest:
		return fmt.Sprintf("grant of %d s", r.TTL), 0
	}
	return strings.ToLower(method), 0
}

// describeRange returns the kind of a read.
func describeRange(method string, r *pb.RangeRequest) string {
	switch {
	case len(r.RangeEnd) == 0:
		return "get"
	case r.CountOnly:
		return "count"
	case r.KeysOnly:
		return "list of keys"
	}
	return fmt.Sprintf("list by %s, limit %d", method, r.Limit)
}

// describeWrite is describe for a write of the API server, whose key is like /registry/pods/NAME.
// An update also reads the key if the comparison fails, and a create does not.
func describeWrite(r *pb.TxnRequest) (kind string, valueBytes int) {
	resource, _, _ := strings.Cut(strings.TrimPrefix(string(r.Compare[0].Key), "/registry/"), "/")
	switch put := r.Success[0].GetRequestPut(); {
	case put == nil:
		return "delete " + resource, 0
	case len(r.Failure) == 0:
		return "create " + resource, len(put.Value)
	default:
		return "update " + resource, len(put.Value)
	}
}

func (p *proxy) count(kind string, valueBytes int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	t := p.requests[kind]
	p.requests[kind] = counts{count: t.count + 1, valueBytes: t.valueBytes + valueBytes}
}

func (p *proxy) forgetRequests() {
	p.mu.Lock()
	defer p.mu.Unlock()
	clear(p.requests)
	p.events.Store(0)
}

// print prints the counts as a Markdown table. window is the time since forgetRequests.
func (p *proxy) print(window time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	fmt.Printf("%d connections, %d watches on %d streams, %d events\n\n",
		p.connections.Load(), p.watches.Load(), p.streams.Load(), p.events.Load())
	fmt.Printf("| request | in %v | per second | bytes of a value |\n|---|---|---|---|\n", window)
	for _, kind := range slices.Sorted(maps.Keys(p.requests)) {
		t := p.requests[kind]
		fmt.Printf("| %s | %d | %.3f | %d |\n", kind, t.count, float64(t.count)/window.Seconds(), t.valueBytes/t.count)
	}
}

// HandleConn counts the open connections. It is the only method of stats.Handler that the
// proxy needs.
func (p *proxy) HandleConn(_ context.Context, s stats.ConnStats) {
	switch s.(type) {
	case *stats.ConnBegin:
		p.connections.Add(1)
	case *stats.ConnEnd:
		p.connections.Add(-1)
	}
}

func (*proxy) HandleRPC(context.Context, stats.RPCStats)                         {}
func (*proxy) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context   { return ctx }
func (*proxy) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
