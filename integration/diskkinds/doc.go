// Package diskkinds has only tests. They run clusters whose machines are of flotilla's
// Config.DiskKinds, on simulated time, and check what the node does with those machines and their
// directories.
//
// # Files
//
//	machine_test.go    a machine that reports each call which breaks its contract
//	cluster_test.go    the cluster that the tests use
//	lifecycle_test.go  opening, releasing, measuring and erasing
//	damage_test.go     machines that fail
//	aside_test.go      setting directories aside, and salvage
//	recovery_test.go   a recovery that passes over a directory
//	config_test.go     validation, and each kind's Vet
//	move_test.go       moving a kind to DiskKinds and back
package diskkinds
