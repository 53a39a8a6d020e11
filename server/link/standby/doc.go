// Package standby keeps in this cluster a copy of the keyspaces of another cluster, the source.
// This cluster is then the source's standby. An operator asks for that with a declaration, which is
// stored as catalog.Standby (server/link/DESIGN.md#standby-clusters).
//
// The leader of group 0 reads a description of both clusters every few seconds, and compares them.
// For each keyspace of the source that lacks a copy, it has package link make one and keep it up to
// date. It also gives each copy the quota, settings and access of its original. It stores nothing
// about its progress, so the next leader goes on from the state of the two clusters.
//
// The descriptions may be a moment old, so they only say what to try. Package link makes the two
// checks that protect data. First, the original must not itself be following a source. Second, a
// keyspace with data of its own is replaced by a copy only if the original has fenced it, that is,
// has made it refuse writes in order to take over from it. So two clusters can each be declared the
// standby of the other, without overwriting the side that takes the writes.
//
// Nothing here deletes a keyspace, or takes over from a source. Of a keyspace that takes its own
// writes, it changes only the issuers, when a site rotates its CA.
//
// # Files
//
//	keeper.go      Keeper: starting the loop at the leader of group 0, and its findings
//	loop.go        one pass of that loop
//	leadership.go  handing group 0 to a voter that can read the source
//	reader.go      reading the descriptions of both clusters
//	compare.go     what each keyspace needs, as a pure function of the two descriptions
//	problems.go    why the standby falls short of the declaration, as findings for the status
//	adopt.go       letting the links of a restored cluster fence again
//	copies.go      the queue of links to make
//	orphans.go     marking the copies whose originals were deleted
//	erased.go      telling the source which of those copies are gone
//	policy.go      quota, settings and access, by way of package declared
//	issuers.go     which CAs of other clusters a keyspace accepts
//	mirror.go      the revocations and bindings that go with them
//	clients.go     what clients would notice after a failover
//	commands.go    the handlers of the commands behind `flotilla apply`
//	limits.go      intervals and bounds
package standby
