//go:build integration

package etcd_test

import (
	"bufio"
	"bytes"
	"io"
	"net/http"
	"net/http/httptrace"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd"
	"flotilla/server/etcd/etcdtest"
)

func simulateWithPasswords(t *testing.T) *etcdtest.Cluster {
	return etcdtest.Simulate(t, etcdtest.Options{
		TLS: true, Server: func(c *etcd.Config) { c.Passwords = true },
	})
}

func TestAReaderMayNestTransactionsThatOnlyRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), etcdtest.Simulate(t, etcdtest.Options{TLS: true})
		wantError(t, tryPut(ctx, c.Dial(1, "default"), "k", "v"), nil)
		reader := pb.NewKVClient(c.Dial(1, "default", etcdtest.WithTLS(c.ClientTLS(pki.Rights{
			Scope:    pki.ScopeCluster,
			ReadOnly: true,
		}))))
		inner := &pb.TxnRequest{
			Success: []*pb.RequestOp{{
				Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("k")}},
			}},
		}
		outer := &pb.TxnRequest{Success: nested(inner)}
		wantError(
			t,
			equal(
				mustValue(reader.Txn(ctx, outer)).Responses[0].GetResponseTxn().Responses[0].GetResponseRange().Count,
				1,
			),
			nil,
		)
		inner.Failure = []*pb.RequestOp{{
			Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("k")}},
		}}
		wantError(t, errOf(reader.Txn(ctx, outer)), rpctypes.ErrGRPCPermissionDenied)
	})
}

func TestAWatchWithoutAValidTokenIsCancelledAndItsStreamGoesOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), simulateWithPasswords(t)
		enableAuth(t, c, "default")
		conn := c.Dial(1, "default", etcdtest.WithTLS(c.AnonymousTLS()))
		expired := mustValue(logIn(ctx, conn, "root", passwordOf("root")))
		time.Sleep(8 * time.Minute)
		for token, want := range map[string]error{
			expired:    rpctypes.ErrGRPCInvalidAuthToken,
			"ofEtcd.3": rpctypes.ErrGRPCInvalidAuthToken,
			"":         rpctypes.ErrGRPCUserEmpty,
		} {
			stream := mustValue(pb.NewWatchClient(conn).Watch(withToken(ctx, token)))
			for range 2 {
				wantError(
					t,
					stream.Send(&pb.WatchRequest{
						RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{}},
					}),
					nil,
				)
				r := mustValue(stream.Recv())
				if !r.Created || !r.Canceled || r.WatchId != -1 || r.CancelReason != want.Error() ||
					r.Header.Revision != 0 {
					t.Fatalf("with the token %.12q: %v", token, r)
				}
			}

			if token == expired {
				wantCode(t, errOf(stream.Recv()), codes.Unavailable, "log in")
			} else {
				wantError(t, stream.CloseSend(), nil)
				wantError(t, errOf(stream.Recv()), io.EOF)
			}
		}
	})
}

// jetcd opens a stream for each watch, and all of them come back at once with the same ended token.
func TestRefusedWatchesLeaveCapacityForTheLogin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), simulateWithPasswords(t)
		enableAuth(t, c, "default")
		conn := c.Dial(1, "default", etcdtest.WithTLS(c.AnonymousTLS()))
		for range 70 {
			stream := mustValue(pb.NewWatchClient(conn).Watch(withToken(ctx, "ofEtcd.3")))
			// Recv has the error
			_ = stream.Send(&pb.WatchRequest{
				RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{}},
			})
			if _, err := stream.Recv(); err != nil {
				wantCode(t, err, codes.Unavailable, "log in")
			}
		}
		wantError(t, errOf(logIn(ctx, conn, "root", passwordOf("root"))), nil)
	})
}

func TestAClientThatOffersBothVersionsOfHTTPGetsGRPCAndJSON(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := simulateWithPasswords(t)
		ctx := testenv.Context(t, time.Hour)
		both := c.ClientTLS(pki.AllRights())
		both.NextProtos = []string{"h2", "http/1.1"}
		conn := c.Dial(1, "default", etcdtest.WithTLS(both))
		web := c.HTTPClient(both)
		connections := 0
		traced := httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{TLSHandshakeStart: func() { connections++ }})
		send := func(method, path, contentType, body string) *bufio.Reader {
			request := mustValue(http.NewRequestWithContext(traced, method, c.URL(1)+path, strings.NewReader(body)))
			request.Header.Set("Content-Type", contentType)
			r := mustValue(web.Do(request))
			t.Cleanup(func() { _ = r.Body.Close() })
			wantError(t, equal(r.Proto+" "+r.Status, "HTTP/2.0 200 OK"), nil)
			return bufio.NewReader(r.Body)
		}
		large := strings.Repeat("x", 3<<16)
		wantError(t, tryPut(ctx, conn, "large", large), nil)
		wantValue(t, conn, "large", large)
		wantError(t, tryPut(ctx, conn, "", "v"), rpctypes.ErrGRPCEmptyKey)
		wantCode(
			t,
			conn.Invoke(ctx, "/no/such", &pb.PutRequest{}, &pb.PutResponse{}),
			codes.Unimplemented,
			"unknown method",
		)

		watch := watchFrom(ctx, conn, 0)
		events := send("POST", "/v3/watch", "", `{"create_request":{"key":"aw=="}}`)
		mustValue(events.ReadString('\n'))
		time.Sleep(2 * time.Minute) // longer than the timeouts for reading and writing
		mustValue(pb.NewKVClient(conn).Put(
			ctx,
			&pb.PutRequest{Key: []byte("k"), Value: []byte("value")},
			grpc.UseCompressor("gzip"),
		))
		wantError(t, equal(len(mustValue(watch.Recv()).Events), 1), nil)
		for want, got := range map[string][]byte{
			`"events"`: mustValue(events.ReadBytes('\n')),
			`"true"`:   mustValue(io.ReadAll(send("GET", "/health", "", ""))),
			`"kvs"`:    mustValue(io.ReadAll(send("POST", "/v3/kv/range", "", `{"key":"aw=="}`))),
			"value": mustValue(io.ReadAll(send(
				"POST",
				pb.KV_Range_FullMethodName,
				"application/grpc",
				"\x00\x00\x00\x00\x03\x0a\x01k",
			))),
		} {
			if !bytes.Contains(got, []byte(want)) {
				t.Errorf("%q lacks %s", got, want)
			}
		}

		wantError(t, equal(connections, 1), nil)

		enableAuth(t, c, "default", "app")
		asApp := withToken(ctx, mustValue(logIn(ctx, conn, "app", passwordOf("app"))))
		wantError(t, tryPut(asApp, conn, "k", "v"), rpctypes.ErrGRPCPermissionDenied)
		wantError(t, c.Node(1).Server.Close(ctx), nil)
		wantError(t, errOf(watch.Recv()), rpctypes.ErrGRPCStopped)
		wantError(t, equal(c.Node(1).Server.InFlight(), 0), nil)
	})
}
