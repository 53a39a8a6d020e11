package certlife

import (
	"context"
	"net"
	"time"
)

type connectedKey struct{}

// NoteConnection is the ConnContext of an http.Server. It lets Connected tell the age of a
// request's connection.
func NoteConnection(ctx context.Context, _ net.Conn) context.Context {
	return context.WithValue(ctx, connectedKey{}, time.Now())
}

// Connected returns when the connection of the request with the context ctx was opened. If its
// server does not use NoteConnection, the connection counts as new.
func Connected(ctx context.Context) time.Time {
	if at, noted := ctx.Value(connectedKey{}).(time.Time); noted {
		return at
	}
	return time.Now()
}
