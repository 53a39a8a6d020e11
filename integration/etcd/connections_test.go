package etcd

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// rawPost writes a request by hand, since Go's client hides how it uses connections.
func rawPost(path, body string, headers ...string) string {
	headers = append(headers, "Host: localhost", fmt.Sprint("Content-Length: ", len(body)))
	return "POST " + path + " HTTP/1.1\r\n" + strings.Join(headers, "\r\n") + "\r\n\r\n" + body
}

// exchange is the result of sending raw bytes on a new connection.
type exchange struct {
	Answers []httpResponse
	// Usable says that the connection has served another request afterwards.
	Usable bool
}

// exchange sends text, and reads the given number of answers.
func (s *side) exchange(t *testing.T, text string, answers int) (e exchange) {
	conn := s.dialHTTP(t)
	defer conn.Close()
	must(t, errorOf(io.WriteString(conn, text)))
	from, method := conn.answers, strings.Fields(text)[0]
	for range answers {
		r, err := http.ReadResponse(from, &http.Request{Method: method})
		must(t, err)
		a, err := s.readResponse(r)
		must(t, err)
		e.Answers = append(e.Answers, a)
	}

	// an error shows in the answer
	_, _ = io.WriteString(conn, rawPost("/v3/kv/range", `{"key":"YQ=="}`))
	r, err := http.ReadResponse(from, nil)
	e.Usable = err == nil && r.StatusCode == http.StatusOK
	if err == nil {
		must(t, r.Body.Close())
	}
	return e
}

// TestConnectionsSameAsEtcd compares HTTP behaviour, malformed calls and half-closed streams, at
// each of four nodes.
func TestConnectionsSameAsEtcd(t *testing.T) { besideEachRelease(t, compareConnections) }

func compareConnections(t *testing.T, r release) {
	p := startPairOf(t, r, 4)
	call[*pb.LeaseGrantResponse](p, pb.Lease_LeaseGrant_FullMethodName, &pb.LeaseGrantRequest{ID: 7, TTL: 3000})
	for node := range 4 {
		p.moveTo(node)
		p.compareExchanges()
		p.compareOddCalls()
		p.compareHalfClosedStreams()
	}
}

func (p *pair) compareExchanges() {
	const key = `{"key":"YQ=="}`
	// a parser's message, or a version
	anyBody := func(a *httpResponse) { a.Body = nil }
	// etcd calls its JSON plain text
	anyType := func(a *httpResponse) { a.Header.Del("Content-Type") }
	// a keyspace also answers the methods with which load balancers check
	moreMethods := func(a *httpResponse) {
		a.Header.Set("Allow", strings.TrimSuffix(a.Header.Get("Allow"), ", HEAD, OPTIONS"))
	}
	type rawCase struct {
		name, text string
		answers    int
		normalize  func(*httpResponse)
	}
	cases := []rawCase{
		{"a put", rawPost("/v3/kv/put", key), 1, nil},
		{"a refused put", rawPost("/v3/kv/put", `{}`), 1, nil},
		{"Connection: close", rawPost("/v3/kv/range", key, "Connection: close"), 1, nil},
		{"HTTP/1.0", strings.Replace(rawPost("/v3/kv/range", key), "1.1", "1.0", 1), 1, nil},
		{"HTTP/1.0 with keep-alive", strings.Replace(rawPost("/v3/kv/range", key, "Connection: keep-alive"), "1.1", "1.0", 1), 1, nil},
		{"two requests at once", rawPost("/v3/kv/put", key) + rawPost("/v3/kv/range", key), 2, nil},
		{"Expect", rawPost("/v3/kv/range", key, "Expect: 100-continue"), 2, nil},
		{"a body in chunks", "POST /v3/kv/range HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n7\r\n" + key[:7] + "\r\n7\r\n" + key[7:] + "\r\n0\r\n\r\n", 1, nil},
		{"curl's content type", rawPost("/v3/kv/range", key, "Content-Type: application/x-www-form-urlencoded", "Accept: */*"), 1, nil},
		{"an offer of gzip", rawPost("/v3/kv/range", key, "Accept-Encoding: gzip"), 1, nil},
		{"an offer of trailers", rawPost("/v3/kv/range", key, "TE: trailers"), 1, nil},
		{"hasleader", rawPost("/v3/kv/range", key, "Grpc-Metadata-Hasleader: true"), 1, nil},
		{"a token while Auth is off", rawPost("/v3/kv/range", key, "Authorization: forged.1"), 1, nil},
		{"a query", rawPost("/v3/kv/range?timeout=5", key), 1, nil},
		{"a keep-alive", rawPost("/v3/lease/keepalive", `{"ID":7}`), 1, nil},
		{"a keep-alive of no lease", rawPost("/v3/lease/keepalive", `{"ID":8}`), 1, nil},
		{"broken JSON", rawPost("/v3/kv/put", `{"key":`), 1, anyBody},
		{"an old prefix", rawPost("/v3alpha/kv/range", key), 1, nil},
		{"the API v2", "GET /v2/keys HTTP/1.1\r\nHost: localhost\r\n\r\n", 1, nil},
		{"/version", "GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n", 1, anyBody},
		{"/health", "GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n", 1, anyType},
		{"/health as HAProxy asks", "GET /health HTTP/1.0\r\n\r\n", 1, anyType},
		{"POST of /health", rawPost("/health", ""), 1, moreMethods},
		{"/livez", "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n", 1, nil},
		{"/readyz", "GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n", 1, nil},
	}
	if p.release >= etcd36 { // TestWhereReleasesDiffer has the answers of 3.5
		cases = append(cases,
			rawCase{"an unknown call", rawPost("/v3/kv/none", key), 1, nil},
			rawCase{"GET of a call", "GET /v3/kv/range HTTP/1.1\r\nHost: localhost\r\n\r\n", 1, nil},
		)
	}
	for _, c := range cases {
		want := p.etcd.exchange(p.t, c.text, c.answers)
		got := p.subject.exchange(p.t, c.text, c.answers)
		if c.normalize != nil {
			c.normalize(&want.Answers[0])
			c.normalize(&got.Answers[0])
		}
		p.wantSame(c.name, want, got)
	}
}

// compareOddCalls makes calls of gRPC that fail before they reach the store. The connection
// outlives them.
func (p *pair) compareOddCalls() {
	call[*pb.PutResponse](p, pb.KV_Put_FullMethodName, &pb.PutRequest{Key: []byte("a"), Value: make([]byte, 3<<20)})
	call[*grpc_health_v1.HealthCheckResponse](
		p,
		grpc_health_v1.Health_Check_FullMethodName,
		&grpc_health_v1.HealthCheckRequest{Service: "unknown"},
	)
	for _, method := range []string{"/etcdserverpb.KV/None", "/none.Service/Range"} {
		var codes []string
		for _, s := range p.sides() {
			codes = append(
				codes,
				status.Code(s.conn.Invoke(testContext(p.t), method, &pb.RangeRequest{}, &pb.RangeResponse{})).String(),
			)
		}
		p.wantSame(method, codes[0], codes[1])
	}

	for _, pairs := range [][]string{
		{rpctypes.MetadataRequireLeaderKey, rpctypes.MetadataHasLeader},
		{rpctypes.MetadataClientAPIVersionKey, "3.4"},
		{rpctypes.TokenFieldNameGRPC, "forged.1"},
		{"traceparent", strings.Repeat("x", 8000)},
	} {
		compareBoth(p, pairs[0], func(ctx context.Context, s *side) (*pb.RangeResponse, error) {
			return pb.NewKVClient(s.conn).Range(
				metadata.AppendToOutgoingContext(ctx, pairs...),
				&pb.RangeRequest{Key: []byte("a")},
			)
		})
	}
	call[*pb.RangeResponse](p, pb.KV_Range_FullMethodName, &pb.RangeRequest{Key: []byte("a")})
}

// compareHalfClosedStreams ends the client's half of two streams. A watch goes on, and a stream of
// keep-alives answers all and ends.
func (p *pair) compareHalfClosedStreams() {
	compareBoth(p, "a half-closed watch", func(ctx context.Context, s *side) (*pb.WatchResponse, error) {
		w, err := openWatchStream(ctx, s.conn)
		must(p.t, err)
		defer w.close()
		must(p.t, errorOf(w.control(ctx, createWatch(&pb.WatchCreateRequest{Key: []byte("a")}))))
		must(p.t, w.stream.CloseSend())
		must(p.t, errorOf(pb.NewKVClient(s.conn).Put(ctx, &pb.PutRequest{Key: []byte("a")})))
		return w.await(ctx, nil, func(*pb.WatchResponse) bool { return true })
	})
	var transcripts [2][]any
	for i, s := range p.sides() {
		stream, err := pb.NewLeaseClient(s.conn).LeaseKeepAlive(testContext(p.t))
		must(p.t, err)
		for _, id := range []int64{7, 8, 7} {
			must(p.t, stream.Send(&pb.LeaseKeepAliveRequest{ID: id}))
		}
		for must(p.t, stream.CloseSend()); err == nil; {
			var r *pb.LeaseKeepAliveResponse
			r, err = stream.Recv()
			transcripts[i] = append(transcripts[i], fmt.Sprint(r.GetID(), r.GetTTL(), err))
		}
		transcripts[i] = append(transcripts[i], s.envelopeOf(stream))
	}
	p.wantSame("half-closed keep-alives", transcripts[0], transcripts[1])
}
