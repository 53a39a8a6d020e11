// Package library has only tests. They run whole clusters of package flotilla in one process,
// through its public API, and most of them on simulated time and a simulated network. The few that
// must reach into a node use package internal/host/probe.
//
// Most have the build tag integration. The long searches have flags for their size:
//
//	go test -tags integration ./integration/library -run TestCorruptionIsRepaired -flips 200
//
// # Files
//
// harness_test.go has the cluster that all tests use, and cgroup_test.go a cap on a test's memory.
// Each other file is named after its subject:
//
//	starting and stopping   host, identity, datadir, certificate, upgrade, status, cutoff, restart
//	groups and requests     group, leader, handover, call, monotonic, cost, closegroup, crowd
//	state machines          machine, porting, reopen, snapshots, deleted
//	group 0 and the epoch   metadata, epoch, splitbrain, reverted, wiped
//	members and placement   admin, churn, balance, load, zone, lastvoter
//	keyspaces               keyspace, keyspacefile, etcdfiles, diskspace
//	backup and import       backup, import, importrate
//	damage and repair       corruption, filerepair, statetransfer, majority, hashcheck,
//	                        hashcheck_edge
package library
