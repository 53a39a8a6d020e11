// Package source is the client of the cluster that a keyspace follows: an etcd from version 3.4 on,
// or a keyspace of another flotilla cluster at its etcd port. That cluster is the source, and its
// servers are its members.
//
//	c, err := source.New(source.Config{Endpoints: urls, Credentials: dir, ClusterID: pinned})
//	revision, err := c.Revision(ctx)
//	w, err := c.Watch(ctx, revision+1)
//
// It guarantees five things that etcd's own client does not:
//
//   - It dials only the endpoints that it was given, without a proxy, and never an address that the
//     source advertises.
//   - It checks the cluster id of every answer, and of every connection before it sends a request
//     with an effect.
//   - A forwarded request takes effect at most once, and its Result says whether it certainly
//     had none.
//   - It puts nothing into etcd's log that the oldest member cannot apply, also during an upgrade
//     or a downgrade.
//   - Every failure is an *Error of a named Kind. No error contains a user name, a password, a
//     token or a key.
//
// A call tries each member once, beginning with the one that is in use. Waiting and trying again is
// left to the caller.
//
// # Files
//
//	client.go       Client; failover between members
//	endpoints.go    reading URLs as people type them
//	credentials.go  the directory of credentials, and noticing its renewal
//	naming.go       whether URLs and credentials name a keyspace of flotilla
//	member.go       one member, and the replacement of its connection
//	connection.go   one TCP connection with TLS and gRPC
//	flow.go         whether a connection moves, and time limits that stand still while it does
//	login.go        the token of a connection
//	session.go      one attempt at one member: timeouts, streams, the cluster id
//	errors.go       Error, and the classification of failures
//	wording.go      the phrases in which errors for a link and for a direct client differ
//	limits.go       timeouts and sizes
//	identify.go     which kind of server the source is
//	probe.go        Prober: what one node sees of each member, shared among its links
//	sighting.go     Look: what a command sees of a source, without credentials
//	version.go      the version of etcd's oldest member
//	tenant.go       which tenant it serves, and whether it is fenced
//	site.go         a whole flotilla cluster as a source: its description and keyspace URLs
//	kv.go           revisions, ranges and hashes
//	watch.go        the stream of revisions
//	snapshot.go     the stream of a snapshot
//	leases.go       listing and renewing leases
//	auth.go         users and roles
//	authcache.go    not asking for those again while etcd's log stands still
//	alarms.go       the fence, and trying its effect
//	settings.go     the source's limits, quota and API v2
//	forward.go      requests that must not be repeated
package source
