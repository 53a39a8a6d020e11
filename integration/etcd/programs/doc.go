// Package programs runs Debian's packages of etcd's clients against keyspaces, on hosts that are
// network namespaces. Its tests need root and the packages, so they have the build tag "programs".
// scripts/programs.sh fetches the packages and runs the tests.
//
// With -subject=etcd the tests take etcd for a keyspace, which shows that they expect only what
// etcd does.
//
// TestYear, in the files year*_test.go, plays a year of a cluster on such hosts. It also needs
// step-ca and kube-apiserver, so it has the tag "manual" too, and scripts/year.sh runs it.
package programs
