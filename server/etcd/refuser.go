package etcd

import (
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// refusalTime is how long a connection that is turned away may stay to hear why.
const refusalTime = 10 * time.Second

// newRefuser returns the server for connections that are turned away. It tells each request why, in gRPC or JSON, and then closes.
// A failed handshake would reach most clients as a broken pipe or a timeout. It is a server of its own, so that no route of the
// real ones needs to know of such connections.
func newRefuser() *http.Server {
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true) // the listener has taken TLS off
	return &http.Server{
		Handler: http.HandlerFunc(tellRefusal), Protocols: &protocols, MaxHeaderBytes: 16 << 10, ReadHeaderTimeout: refusalTime,
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams: 4, MaxReadFrameSize: 16 << 10, MaxReceiveBufferPerConnection: 64 << 10, MaxReceiveBufferPerStream: 64 << 10,
		},
		ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelWarn),
	}
}

func tellRefusal(w http.ResponseWriter, r *http.Request) {
	addr, _ := r.Context().Value(http.LocalAddrContextKey).(connAddr)
	why, header := "flotilla: "+addr.conn.refusal.Error(), w.Header()
	header.Set("Connection", "close") // the next call makes a new handshake, which may have a better outcome
	if r.ProtoMajor == 2 && strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc") {
		header.Set("Content-Type", "application/grpc")
		header.Set("Grpc-Status", strconv.Itoa(int(codes.Unauthenticated)))
		header.Set("Grpc-Message", strings.ReplaceAll(url.PathEscape(why), "%20", " "))
		return
	}
	if r.ContentLength > 0 { // a client that is still sending may not read
		_, _ = io.CopyN(io.Discard, r.Body, MaxRequestBytes)
	}
	header.Set("Content-Type", "application/json")
	header.Set("X-Content-Type-Options", "nosniff")
	writeStatus(w, status.Error(codes.Unauthenticated, why))
}
