// Package etcdclient is the program's client of etcd's gRPC API.
package etcdclient
