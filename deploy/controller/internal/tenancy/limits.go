package tenancy

import "time"

const (
	// workers is the number of concurrent reconciles. They mostly wait for flotilla to commit their
	// changes. flotilla commits concurrent changes together, so many workers cost little.
	workers = 16
	// workTimeout is the time limit for the steps of one reconcile. It keeps a keyspace without a
	// quorum from blocking a worker for long.
	workTimeout = 30 * time.Second
	// pollInterval is how often the controller reads the state of the flotilla cluster, and the
	// files that are mounted into its pod. A poll takes the same number of requests however many
	// Keyspace resources there are.
	pollInterval = 10 * time.Second
	// pollsPerSize is the number of polls after which the size of a keyspace is refreshed. Six
	// polls take a minute, so a growing keyspace updates the status of its resource at most
	// that often.
	pollsPerSize = 6
	// pollsUntilUnreachable is how many polls in a row must fail before the cluster counts as
	// unreachable. It keeps an election from changing the status of every resource.
	pollsUntilUnreachable = 3
	// startTimeout is how long a reconcile waits for a keyspace to get a leader, which normally
	// takes one election.
	startTimeout = 5 * time.Second
	// handshakeTimeout is the time limit for the TLS connection that verifyServers makes to a node,
	// to check the node's certificate.
	handshakeTimeout = 2 * time.Second
	// resyncInterval is the longest time between two reconciles of a resource. They find the
	// changes that no poll or watch shows, such as a setting that was changed by hand.
	resyncInterval = 10 * time.Minute
	// accessInterval is how often the controller asks Kubernetes whether it has the rights that it
	// needs. That takes one request for each watched namespace.
	accessInterval = 15 * time.Second
	// firstRetry and retryInterval are the shortest and the longest pause after a failure.
	firstRetry    = 200 * time.Millisecond
	retryInterval = 30 * time.Second

	day = 24 * time.Hour
	// MinValidity is the shortest validity of client certificates that an operator may configure.
	// It leaves time to retry a failed renewal before the certificate expires.
	MinValidity = time.Minute
	// maxValidity is the longest validity of a client certificate. A longer one is cut to it.
	maxValidity = 730 * day
	// caValidity is the validity of the CA that signs the client certificates of one Keyspace
	// resource. The CA's certificate is renewed, with the same key, before a client certificate
	// could outlast it.
	caValidity = 3650 * day
	// backdate is how long before its creation a new certificate becomes valid, so that a node
	// whose clock is behind accepts it.
	backdate = time.Hour

	// defaultKeyspaces and defaultStorage limit the number of keyspaces and the bytes of storage in
	// a namespace, unless the operator sets other limits. defaultStorage is enough for
	// defaultKeyspaces keyspaces, each with the default quota and three replicas.
	defaultKeyspaces = 10
	defaultStorage   = 64 << 30
	// maxRecordedSecrets limits the list of Secrets in a record, which is the controller's note of
	// what a resource owns. Old Secrets are kept while reconciles fail, so the list grows if a
	// failing spec keeps changing. Beyond this limit they are deleted anyway. A single spec has at
	// most 16 Secrets.
	maxRecordedSecrets = 64
	// maxFileBytes is the largest size of a mounted file. It equals the largest size of a
	// ConfigMap.
	maxFileBytes = 1 << 20
	// maxMessageBytes keeps a message within what the API server accepts in an Event.
	maxMessageBytes = 1000
	// listPage is the largest number of objects that the controller asks the API server for at
	// a time.
	listPage = 500
)
