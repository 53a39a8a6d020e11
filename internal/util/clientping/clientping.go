// Package clientping has the gRPC keep-alive that flotilla recommends to clients of etcd's API, and
// that its own commands use.
//
// A node that hangs or loses power closes no connection. A client that does not ping keeps sending
// requests to it for as long as the fault lasts. One that pings leaves within Interval + Timeout.
package clientping

import "time"

const (
	// Interval is the silence of a node after which the client pings it. Go's gRPC allows no
	// shorter one.
	Interval = 10 * time.Second
	// Timeout is how long the client waits for the answer before it closes the connection. Closing
	// fails the requests under way, so a busy node or a few lost packets must not take this long.
	Timeout = 5 * time.Second
)
