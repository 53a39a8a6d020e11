// Package etcd compares keyspaces with real etcd and its clients. It is a module of its own, so
// that nobody who imports flotilla depends on etcd's server. scripts/etcd.sh runs it.
// TestUnderKills, TestHeavyTenant and the tests of placement need -tags long.
//
// With -subject=etcd the tests run against etcd in place of a keyspace, which shows that they
// expect only what etcd does.
package etcd
