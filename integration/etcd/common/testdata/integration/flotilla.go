// Package integration is etcd's tests/framework/integration, whose other files an overlay
// shows here.
package integration

import (
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/framework/interfaces"
)

// Adapt exports etcd's own adapter from its client to the interface that the suite calls.
func Adapt(c *clientv3.Client) interfaces.Client { return integrationClient{Client: c} }
