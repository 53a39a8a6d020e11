package tenancy

import "time"

const (
	// workers is the number of concurrent reconciles. They mostly wait for commits, which flotilla
	// batches.
	workers = 16
	// workTimeout bounds the steps of one reconcile, so that a keyspace without a quorum does not
	// block a worker for long.
	workTimeout = 30 * time.Second
	// pollInterval is how often the cluster and the mounted files are read. The number of requests
	// does not depend on the resources.
	pollInterval = 10 * time.Second
	// pollsPerSize is how many polls pass between two readings of a keyspace's size. So a growing
	// keyspace causes at most one status update a minute.
	pollsPerSize = 6
	// pollsUntilUnreachable is how many polls in a row must fail before the cluster counts as
	// unreachable. It keeps an election from changing the status of every resource.
	pollsUntilUnreachable = 3
	// startTimeout is how long a reconcile waits for a keyspace to get its leader. That takes one
	// election.
	startTimeout = 5 * time.Second
	// handshakeTimeout bounds the connection to one node that shows its certificate.
	handshakeTimeout = 2 * time.Second
	// resyncInterval bounds how long a change goes unnoticed that no poll or watch shows, such as a
	// setting changed by hand.
	resyncInterval = 10 * time.Minute
	// accessInterval is how often the controller checks its rights. That takes one request for each
	// watched namespace.
	accessInterval = 15 * time.Second
	// firstRetry and retryInterval are the shortest and the longest pause after a failure.
	firstRetry    = 200 * time.Millisecond
	retryInterval = 30 * time.Second

	day = 24 * time.Hour
	// MinValidity leaves time for a retry between a certificate's renewal and its expiry.
	MinValidity = time.Minute
	// maxValidity is the longest validity of a client certificate. A longer one is cut to it.
	maxValidity = 730 * day
	// caValidity is that of a resource's CA. It is extended with the same key before a client
	// certificate could outlast it.
	caValidity = 3650 * day
	// backdate lets a node whose clock is behind accept a new certificate.
	backdate = time.Hour

	// defaultKeyspaces and defaultStorage are a namespace's limits unless the operator sets others.
	// The storage fits that many keyspaces with the default quota and three replicas.
	defaultKeyspaces = 10
	defaultStorage   = 64 << 30
	// maxRecordedSecrets bounds a record while its spec keeps changing and failing. One spec has 16
	// Secrets at most.
	maxRecordedSecrets = 64
	// maxFileBytes bounds a mounted file. It is the size of the largest ConfigMap.
	maxFileBytes = 1 << 20
	// maxMessageBytes keeps a message within what the API server accepts in an Event.
	maxMessageBytes = 1000
	// listPage bounds the objects in one answer of the API server.
	listPage = 500
)
