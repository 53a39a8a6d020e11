// Package library has only tests. They run whole clusters of package flotilla in one process, through its public API, and most of
// them on simulated time and a simulated network. The few that must reach into a node use package internal/testutil/probe.
//
// Most have the build tag integration. The long searches have flags for their size:
//
//	go test -tags integration ./integration/library -run TestRotIsRepaired -flips 200
package library
