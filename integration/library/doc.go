// Package library has only tests. They run whole clusters of package flotilla in one process, through its public API, and most of
// them on simulated time and a simulated network. The few that must reach into a node use package internal/testutil/probe.
//
// The long searches have a small size for `go test ./...`, and flags for the full one:
//
//	go test ./integration/library -run TestRotIsRepaired -flips 200
package library
