// Package bench has the commands that measure keyspaces, etcds and the plain store.
//
// # Files
//
//	bench.go      the list of subcommands
//	kv.go         bench put, get and mixed; latencies.go keeps their times
//	keyspaces.go  bench keyspaces; etcd.go has bench etcd, and plan.go the flags of both
//	run.go        runs a load of flotilla/internal/operator/workload for those two
//	tenant.go     connects to a tenant of that load, and removes the load's keys
//	login.go      logs in to an etcd
//	history.go    reports the history that a run leaves in an existing tenant
//	result.go     prints what was measured
//	meter.go      reads the servers' metrics
//	errors.go     chooses the exit code
package bench
