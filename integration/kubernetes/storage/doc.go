// Package storage runs Kubernetes' own tests of its store, unchanged, against keyspaces of the real
// binary: those of k8s.io/apiserver/pkg/storage/etcd3, and of the watch cache in pkg/storage/cacher
// and its package delegator. Each runs twice, through the nodes that have the replicas and through
// a node that has none. `scripts/kubernetes.sh storage` starts it.
//
// The tests get their server from one function, testserver.RunEtcd. The go command's -overlay may
// not replace a file in the module cache. So it shows the whole module, which stays there, in
// testdata/apiserver, with one file of ours in the place of that function's.
//
//	suite_test.go           builds the tests and runs them
//	cluster_test.go         gives each test a keyspace, and checks where its replicas are
//	differences_test.go     the tests that do not pass and why
//	modules.go              keeps the tests' dependencies in go.mod
//	testdata/testserver.go  the file of ours
package storage
