// Package etcdclient is the program's client of etcd's gRPC API. Nodes finds the etcd ports of a
// cluster, and Endpoint dials one of them. Client goes from node to node for the commands of
// "flotilla etcd" and for "flotilla keyspace undo". The latter also asks the cluster for its ports
// (advertised.go), and reads long ranges (pages.go). Package bench uses endpoints directly, because
// a failover would hide a failure from its result.
package etcdclient
