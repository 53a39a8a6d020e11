// Package standby keeps a cluster the standby of another, its source, as catalog.Standby declares
// (ADR 0048).
//
// The leader of group 0 reads a description of both clusters every few seconds, and compares them.
// It has package link follow the keyspaces that lack a copy, and gives each copy the quota,
// settings and access of its original. It stores nothing about its progress, so the next leader
// goes on from the state of the two clusters.
//
// The descriptions may be a moment old, so they only say what to try. Package link verifies that a
// source is no follower, and that a keyspace with data of its own is replaced only if that very
// source has fenced it. That is why both clusters can hold a declaration. Nothing here deletes a
// keyspace, takes over from a source, or changes a keyspace that takes its own writes.
//
// # Files
//
//	keeper.go      Keeper: starting the loop at the leader of group 0, and its findings
//	loop.go        one pass of that loop
//	leadership.go  handing group 0 to a voter that can read the source
//	reader.go      reading the descriptions of both clusters
//	compare.go     what each keyspace needs, as a pure function of the two descriptions
//	problems.go    the reasons why the declaration is not true, and their findings
//	copies.go      the queue of links to make
//	orphans.go     storing with a copy that its original was deleted
//	policy.go      quota, settings and access, by way of package declared
//	mirror.go      the revocations and bindings that go with them
//	clients.go     what clients would notice after a failover
//	commands.go    the handlers of the commands behind `flotilla apply`
//	limits.go      intervals and bounds
package standby
