// Package workload plays a mix of requests of etcd's API for many tenants, times the answers and
// checks them. A tenant is a keyspace or an etcd.
//
//	load, err := workload.New(workload.Config{Mix: mix, Prefix: "/bench/", Paced: true}, tenants)
//	defer load.Close()
//	err = load.Prepare(ctx)
//	result, err := load.Play(ctx, 20*time.Second)
//	checked, err := load.Check(ctx)
//
// It reads and writes only below the prefix. Only a request of the kind Compact affects other keys.
// The caller owns the connections, and removes the keys if it wants them gone.
//
// # Files
//
//	mix.go        Mix: what one tenant holds and sends
//	kubernetes.go the mixes of an API server
//	load.go       Load: preparing, playing and checking for all tenants
//	pace.go       sending by a schedule
//	tenant.go     one tenant, and its acknowledged writes
//	requests.go   the request of each kind
//	watch.go      the watches of a connection
//	lease.go      the leases that a tenant keeps alive
//	check.go      comparing keys and events with the acknowledged writes
//	result.go     Result, and the counters behind it
//	histogram.go  quantiles in constant memory
//	limits.go     bounds and defaults
package workload
