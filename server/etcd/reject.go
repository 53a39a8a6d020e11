package etcd

import (
	"io"
	"log/slog"
	"net/http"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// refusalTimeout is how long a connection that is rejected may stay open to receive the reason.
const refusalTimeout = 10 * time.Second

// newRejectionServer returns the server for connections that are rejected. It answers each request
// with the reason, in gRPC or JSON, and then closes the connection. Failing the handshake instead
// would reach most clients as a broken pipe or a timeout. It is a separate server, so that no route
// of the real servers needs to know of such connections.
func newRejectionServer() *http.Server {
	return &http.Server{
		Handler:           http.HandlerFunc(writeRefusal),
		Protocols:         bothHTTPVersions(),
		MaxHeaderBytes:    16 << 10,
		ReadHeaderTimeout: refusalTimeout,
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams:          4,
			MaxReadFrameSize:              16 << 10,
			MaxReceiveBufferPerConnection: 64 << 10,
			MaxReceiveBufferPerStream:     64 << 10,
		},
		ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelWarn),
	}
}

func writeRefusal(w http.ResponseWriter, r *http.Request) {
	addr, _ := r.Context().Value(http.LocalAddrContextKey).(connAddr)
	why, header := "flotilla: "+addr.conn.refusal.Error(), w.Header()
	// Close the connection, so that the client's next call makes a new handshake, which may have a
	// better outcome.
	header.Set("Connection", "close")
	// Drain the body first, because a client that is still sending may not read the response.
	if r.ContentLength > 0 && !isGRPC(r) {
		_, _ = io.CopyN(io.Discard, r.Body, MaxRequestBytes)
	}
	header.Set("Content-Type", "application/json")
	header.Set("X-Content-Type-Options", "nosniff")
	refuseRequest(w, r, status.Error(codes.Unauthenticated, why))
}
