//go:build integration

package etcd_test

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/testutil/testenv"
	"flotilla/quictransport/pki"
	"flotilla/server/etcd/etcdtest"
)

func TestStreamsThatFillAConnectionDoNotBlockItsClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := simulateWithPasswords(t)
		ctx := testenv.Context(t, time.Minute)
		both := c.ClientTLS(pki.AllRights())
		both.NextProtos = []string{"h2", "http/1.1"}
		conn := c.Dial(1, "default", etcdtest.WithTLS(both))
		var watches []pb.Watch_WatchClient
		for range 250 {
			watches = append(watches, watchFrom(ctx, conn, 0))
		}
		time.Sleep(10 * time.Second)
		wantError(t, tryPut(ctx, conn, "k", "v"), nil)
		for _, w := range watches {
			wantError(t, errOf(w.Recv()), nil)
		}
	})
}

// withWindow makes web take only so many bytes of a response before they are read.
func withWindow(web *http.Client, bytes int) *http.Client {
	web.Transport.(*http.Transport).HTTP2 = &http.HTTP2Config{MaxReceiveBufferPerStream: bytes}
	return web
}

func TestALargeAnswerReachesASlowReaderOverHTTP2(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := simulateWithPasswords(t)
		wantError(t, tryPut(t.Context(), c.Dial(1, "default"), "k", strings.Repeat("v", 1<<20)), nil)
		web := withWindow(c.HTTPClient(c.ClientTLS(pki.AllRights())), 64<<10)
		r := mustValue(web.Post(
			c.URL(1)+pb.KV_Range_FullMethodName,
			"application/grpc",
			strings.NewReader("\x00\x00\x00\x00\x03\x0a\x01k"),
		))
		defer r.Body.Close()
		for range 16 {
			time.Sleep(6 * time.Second)
			wantError(t, errOf(io.CopyN(io.Discard, r.Body, 64<<10)), nil)
		}
	})
}

func TestUnreadRefusalsOverHTTP2AreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := simulateWithPasswords(t)
		web, waiting := withWindow(c.HTTPClient(c.AnonymousTLS()), 1), 0
		for range 100 {
			if r, err := web.Post(c.URL(1)+"/v3/kv/range", "", strings.NewReader("{}")); err == nil {
				defer r.Body.Close()
				waiting++
			}
		}
		if waiting < 16 || waiting > 16+64 {
			t.Errorf("%d refusals wait in the server", waiting)
		}
	})
}
