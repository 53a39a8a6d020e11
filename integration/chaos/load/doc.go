// Package load is the clients of a cluster under faults. It hands what they see to package judge
// while the run goes on.
//
// Most clients are pinned to one node and repeat nothing, so a node that is paused or cut off is
// asked too, and each answer is one node's. Memory does not grow with the run: histories are kept
// for one round, and long-lived keys are written again and again.
//
//	l, err := load.Start(ctx, cfg)
//	defer l.Close()
//	// inject faults until the time is up or l.Failed() is closed, then heal
//	results := l.Finish(ctx)
//
// The files:
//
//	load.go      start, quiet, finish; samples
//	dial.go      connections to single nodes, and what an error means
//	steady.go    the steady writer of a group, the reads that follow it, and reading back
//	stores.go    a keyspace and a group of kv as that writer sees them
//	keyspace.go  creating, deleting, compacting and hashing keyspaces
//	round.go     a round's keyspace, from creation to deletion
//	traffic.go   a round's readers and writers
//	watch.go     a round's watches
//	tenant.go    a steady writer or a round whose clients move between two clusters
//	sleeper.go, kv.go, lease.go, lock.go, login.go, epoch.go, patient.go  one workload each
package load
