// Package programs runs Debian's packages of etcd's clients against keyspaces, on hosts that are
// network namespaces. Its tests need root and the packages, so they have the build tag "programs".
// scripts/programs.sh fetches the packages and runs the tests.
//
// With -subject=etcd the tests take etcd for a keyspace, which shows that they expect only what
// etcd does.
package programs
