package workload

import "time"

const (
	defaultClients = 64
	defaultTimeout = 10 * time.Second
	// DefaultPage and defaultTTL are those of a Kubernetes API server: for its lists, and for the
	// lease of its own address.
	DefaultPage = 500
	defaultTTL  = 15 * time.Second

	// minRate and maxRate keep the period of a request within what a time.Duration can say.
	minRate = 1e-6
	maxRate = 1e7

	// tenantsAtOnce is how many tenants are prepared or checked at a time.
	tenantsAtOnce = 16
	// batchKeys and batchBytes bound a transaction that stores keys. An etcd takes 128 operations
	// and 1.5 MiB by default.
	batchKeys  = 100
	batchBytes = 256 << 10
	// checkPageBytes bounds a page of the check.
	checkPageBytes = 4 << 20
	// checkTries is how many connections the check tries. That gets past the two servers that a
	// cluster of five can lose.
	checkTries = 3

	// maxBacklog bounds the requests of all tenants that are due and not sent. Each takes 32 bytes.
	maxBacklog = 1 << 20
	// maxCauses bounds the different texts of errors that are kept, because a text may contain a
	// port or a revision.
	maxCauses = 16
	// failureBackoff keeps a client from spinning while a server refuses immediately.
	failureBackoff = 50 * time.Millisecond
	// eventPoll is the interval at which the check polls for the last events.
	eventPoll = 5 * time.Millisecond
)
