// Package common runs etcd's own tests, go.etcd.io/etcd/tests/v3/common, against keyspaces of the
// real binary.
//
// Those tests take their runner from a variable that only a file of their own package can set. So
// the go command's -overlay shows their files, which stay in the module cache, in testdata/common
// beside one file of ours.
//
//	suite_test.go        builds the suite, and runs it in shards
//	differences_test.go  the tests that do not pass and why
//	modules.go           keeps the suite's dependencies in go.mod
//	runner/              gives each test a keyspace where it asks for a cluster of etcd
package common
