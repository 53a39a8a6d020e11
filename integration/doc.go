// Package integration runs clusters of real flotilla processes on loopback: real sockets, real
// bbolt files, kill -9 and SIGSTOP. Package internal/testbed runs the processes.
//
// Each test has a small size and takes flags for the long runs. All but TestLeaderKilled have the
// build tag e2e, and the slowest also need the tag long:
//
//	go test -tags e2e ./integration -run TestKillAllAtOnce -rounds 50 -timeout 1h -v
//
// By default the tests overlap and assert nothing about the machine's speed. With -timing they run
// one at a time and also enforce their time bounds. If TMPDIR is not set, the nodes' data may be
// in memory.
package integration
