// Package upstream judges a run of another project's tests against keyspaces. etcd's own tests and
// those of Kubernetes share it. Each has a list of the tests that do not pass, and a run must agree
// with its list both ways: a listed test that passes is a mismatch too.
//
//	output.go       runs the commands that build and list the tests
//	results.go      reads the output of a test program
//	differences.go  the entries of such a list; holds the results against them
package upstream
