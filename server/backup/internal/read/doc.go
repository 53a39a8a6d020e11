// Package read does the jobs of backup.Reader: it restores, verifies, searches and purges a backup.
// It runs on an operator's machine, and needs no cluster. The nodes do not import it.
//
// It uses the terms of package contents: piece, history, base, chain, moment, owner and account. In
// addition:
//   - A replay loads the base of a chain into a temporary store, and applies the chain's commands.
//   - The scratch space is the temporary directory that holds such stores.
//   - A leg is one chain of one owner of a name. A search through a name's past visits its legs.
//
// # How a keyspace is restored
//
//  1. [Restore] asks contents.Reader.Consult for an account with the histories of the name.
//  2. planKeyspace chooses the chain that leads to the moment.
//  3. A [Replayer] replays that chain into a [State]. If a piece is damaged, it tries other pieces
//     that lead to the same state. If the moment is a time, it checks that no clock was wrong.
//  4. If the replay reached the end of the backup, keyspaceRestore looks for evidence of later
//     writes that are lost, and of a later owner of the name.
//
// A restore never silently returns another state than the one that was asked for. It fails instead,
// and its error names the flag that gives what is left. Only a restore of the whole cluster takes
// what is left, and reports the difference as a fault.
//
// # Files
//
// Replaying:
//
//	replay.go       Replayer: loading a base, and applying the changes up to a moment
//	state.go        State: the temporary store, and its batches of commands
//	continuity.go   checking that each section continues the one before it
//	fallback.go     other chains to a moment, around damaged pieces
//	doubt.go        refusing a time that a wrong clock puts in doubt
//	millisecond.go  refusing a time that is finer than the backup's
//	scratch.go      whether the keyspaces fit on this machine
//
// Restoring keyspaces:
//
//	restore.go        Restore: one keyspace at one moment
//	source.go         choosing the chain for a moment
//	deletedend.go     whether the backup contains the last writes of a deleted keyspace
//	laterowners.go    whether a later keyspace owned the name
//	absence.go        whether a keyspace ended while the backup was elsewhere
//	policy.go         FindTerms: a keyspace's saved access rules and settings
//	policy_level8.go  the same for a keyspace that lost its name without a tenure
//	restoreeach.go    CopyRestore: many keyspaces side by side, for a recovery
//
// Restoring the whole cluster:
//
//	saved.go          ClusterRestore: handing out the groups one by one
//	plan.go           Plan: the chain or the snapshot of each group
//	plancatalog.go    the catalog of a plan, and its access rules
//	plansnapshots.go  reading the snapshots of a plan
//	furthest.go       the furthest state of a keyspace that can be recovered
//	oldcatalogs.go    what a catalog of a lower upgrade level can tell
//
// Verifying:
//
//	verify.go       Verification: its rounds, and the groups that are not keyspaces
//	verifychain.go  replaying one history, and comparing its hashes
//	losses.go       the faults that no replay shows
//
// Listing and searching:
//
//	list.go         Lister: spans, groups and timelines
//	bump.go         how far a restored revision must rise
//	tenants.go      the tenant of each keyspace of a name
//	origins.go      whose data each keyspace contains
//	keyhistory.go   ReadKeyHistory: the legs that cover a period
//	keyreplay.go    the changes of some keys in one leg
//	changeset.go    ReadChangeSet: what a range of revisions changed
//	laterwrites.go  FindLaterWrites: whether a deleted key was written again
//
// Purging:
//
//	purge.go         Purger: removing the data of deleted keyspaces
//	purgerecords.go  removing them from the records of uploads
//	versions.go      what a versioned bucket still keeps of them
package read
