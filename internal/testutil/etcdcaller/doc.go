// Package etcdcaller calls the etcd port of an etcdtest.Cluster in each way that a tenant can: over
// gRPC, JSON and WebSocket, and through the browser of keys. It also sets up the users and the host
// names that such callers need. The tests of server/etcd and integration/crossings share it.
package etcdcaller
