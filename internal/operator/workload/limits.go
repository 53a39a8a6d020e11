package workload

import "time"

const (
	defaultClients = 64
	defaultTimeout = 10 * time.Second
	// DefaultPage is the number of keys in a page of a list, and defaultTTL the TTL of a lease. A
	// Kubernetes API server uses these values for its lists, and for the lease of its own address.
	DefaultPage = 500
	defaultTTL  = 15 * time.Second

	// minRate and maxRate bound the requests per second, so that the time between two requests can
	// be expressed as a time.Duration.
	minRate = 1e-6
	maxRate = 1e7

	// tenantsAtOnce is how many tenants Load.Prepare and Load.Check work on at a time.
	tenantsAtOnce = 16
	// batchKeys and batchBytes bound a transaction that stores keys. An etcd takes 128 operations
	// and 1.5 MiB by default.
	batchKeys  = 100
	batchBytes = 256 << 10
	// checkPageBytes is about the most bytes that the check reads with one request. The check
	// (Load.Check) reads the keys back after a run, and compares them with the acknowledged writes.
	checkPageBytes = 4 << 20
	// checkTries is over how many of a tenant's connections the check tries a read. A cluster of
	// five can lose two servers, so two connections may be dead.
	checkTries = 3

	// maxBacklog bounds the requests, of all tenants together, whose scheduled time has come but
	// that still wait to be sent. Each takes 32 bytes.
	maxBacklog = 1 << 20
	// maxCauses bounds the number of error texts that are counted separately. Further texts count
	// as "other causes". A text may contain a port or a revision, so each failure could have a new
	// one.
	maxCauses = 16
	// failureBackoff keeps a client from spinning while a server refuses immediately.
	failureBackoff = 50 * time.Millisecond
	// eventPoll is how often the check looks whether the watches have received their last events.
	eventPoll = 5 * time.Millisecond
)
