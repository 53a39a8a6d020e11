// Package etcd serves the keyspaces of a cluster over etcd's v3 API: gRPC, the JSON gateway and the health checks, on one port.
//
// A connection is authenticated and handed to gRPC or HTTP (listener.go). Either one finds the request's method (method.go) and
// keyspace (choose.go), and begins a call within that keyspace's limits (call.go). The method's handler takes and returns protobuf
// bytes, whatever the transport. The keyspace's machine does too, so an answer reaches a gRPC client without being decoded.
package etcd
