// Package client is the Go client of a flotilla cluster: linearizable reads, exactly-once writes,
// ordered scans. It takes care of shards, groups, leaders, connections, sessions and retries.
//
// A write that returns nil happened exactly once. A write that fails with ErrOutcomeUnknown
// (Error.Ambiguous) happens at most once. Any other failed write has no effect, now or later. Calls
// are retried with jittered back-off until their context ends; sessions make it safe to retry
// a write.
//
// A Client keeps to the cluster of the first node that it reaches. It moves to a restored cluster
// only when no node of its own answers any more, and never back. A Scan or Save that spans the move
// fails with ErrOtherCluster.
//
// A Client owns one UDP socket, one connection to each node it talks to, and one session in each
// group it writes to. Export and Save use separate connections. Share one Client among goroutines:
// concurrent requests to a node are sent together. Close waits for all goroutines of the client.
// Example:
//
//	cfg := client.Config{Endpoints: []string{"127.0.0.1:7400"}, TLS: tlsConfig}
//	c, err := client.Dial(ctx, cfg)
//	defer c.Close()
//	result, err := c.Put(ctx, []byte("key"), []byte("value"))
//
// # Files
//
// Connections and retries:
//
//	client.go, config.go  Client, Dial and Close; limits.go has the timeouts and bounds
//	peer.go, conn.go      dialling one address; the calls on one connection
//	move.go               replacing a connection before the client's certificate ends
//	routes.go             the map of shards and leaders
//	addresses.go          confirming that the nodes' addresses lead to the endpoints' cluster
//	view.go, survey.go    one node's routes or status; the reports of all nodes
//	groupnames.go         the names of the named groups in a survey
//	preflight.go            asking all nodes in reach, before something is given up
//	retry.go, watch.go    retrying a request; moving calls away from a leader that does not answer
//	stall.go              replacing a connection that makes no progress
//	cluster.go            keeping to one cluster, and following its restore
//	errors.go             Error and its sentinels
//
// Keys:
//
//	kv.go, scan.go  Put, Get, Delete and Scan
//	session.go      the sessions that make a retried write safe
//
// Administration:
//
//	admin.go, command.go, settings.go  nodes and groups; commands by name; settings
//	longop.go                          running one that takes long, on a connection of its own
//	keyspace.go, keyspaceshow.go       creating, listing, showing and deleting keyspaces
//	quota.go                           forcing a quota below a keyspace's size
//	access.go, revoke.go               a keyspace's trusted CAs; revocation and suspension
//	keyspacefile.go, restore.go        importing, exporting, restoring and copying a keyspace
//	conditions.go                      what flotilla's own commands tell a Client
//	export.go                          the snapshot of one group
//	save.go, fetch.go, prefetch.go     an archive of all groups, with prefetching
//	savedeleted.go                     groups that are deleted during a save
package client
