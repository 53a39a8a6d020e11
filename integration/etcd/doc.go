// Package etcd holds keyspaces against real etcd and its clients. It is a module of its own, so that nobody who imports flotilla
// depends on etcd's server. scripts/etcd.sh runs it.
//
// With -subject=etcd the tests take etcd for a keyspace, which shows that they expect only what etcd does.
package etcd
