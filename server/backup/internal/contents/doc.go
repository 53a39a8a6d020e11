// Package contents lists, reads and restores what a backup location contains.
//
// The files:
//
//	absence.go           whether a keyspace has ended while the backup was elsewhere
//	account.go           the one view of records, catalog and listing that every reader uses
//	bump.go              how far a restored revision must rise
//	catalogparts.go      the objects that a saved catalog needs
//	catalogs.go          the saved catalogs, and which one a moment has
//	changeset.go         ChangeSet: what a range of revisions has changed
//	deletedend.go        whether the backup has the last writes of a deleted keyspace
//	doubt.go             refusing such a moment, and the revisions to choose from
//	expirycheck.go       telling a deleted group that has expired from one that is lost
//	extents.go           ordering and naming extents
//	fallback.go          other chains to a moment, around such pieces
//	faults.go            telling a damaged piece from a transient error
//	furthest.go          the furthest state of a keyspace that such a restore can get
//	groupend.go          where a history ends
//	heartbeatkeys.go     the keys through which that heartbeat moves
//	identityfile.go      reading the private keys that open an encrypted backup
//	indexcache.go        keeping indexes between readers
//	integrity.go         checking all keyspaces for mixed histories and lost tails
//	intents.go           announcing the uploads that the inventory does not have yet
//	intervals.go         the intervals on which readers rely
//	inventory.go         the objects that the newest states need, in place of a listing
//	keyhistory.go        KeyHistory: which chains cover a period
//	keyreplay.go         the changes of some keys in one chain
//	keyspacehistory.go   which pieces lead to a moment
//	lastcommand.go       finding the last command of a section
//	laterwrites.go       whether a key that they deleted was written since
//	list.go              List
//	location.go          comparing locations
//	losses.go            the faults that no replay shows
//	millisecond.go       refuses a time that is finer than the backup's
//	mixed.go             refusing pieces of two histories
//	movednote.go         reading the note of where the backup has gone
//	nameowners.go        the order in which groups have had a name
//	nameowners_level8.go the order of the keyspaces that have lost their name without a tenure
//	object.go            uploading and downloading an object; ObjectError
//	oldcatalogs.go       what a catalog of a lower upgrade level can tell
//	origins.go           whose data each keyspace has
//	packs.go             listing the packs
//	packtails.go         keeping what was downloaded of a pack for its index
//	past.go              which names have had a keyspace with data
//	plan.go              what a restore of the whole cluster takes
//	plansnapshots.go     reading the snapshots that a plan has chosen
//	policy.go            a keyspace's saved access rules and settings
//	policy_level8.go     their saved access rules and settings
//	presence.go          whether the objects of a dry run's plan exist
//	purge.go             removing a deleted keyspace
//	readback.go          reading an object back before deleting those that it replaces
//	reader.go            Reader: finding a cluster and the pieces of a keyspace
//	recent.go            which moments the inventory serves, and listing folders for the others
//	replay.go            Restore
//	restoreeach.go       restoring many keyspaces side by side
//	resumed_level8.go    those that were resumed, and have two histories
//	retry.go             downloads and listings that resume after a failure
//	saved.go             the same groups one by one, for a restore of the whole cluster
//	scratch.go           whether the keyspaces fit on this machine
//	seal.go              telling a complete inventory from a copy, or from an earlier one
//	sighting.go          reading the heartbeat, and waiting for it
//	snapshots.go         finding the snapshots of the groups that are not keyspaces
//	sortedupto.go        up to where the packs are sorted, so that readers list only the rest
//	spool.go             fetching each pack once for all keyspaces
//	tenants.go           whose each keyspace of a name was
//	tenures.go           the last saved row of a keyspace
//	timelines.go         the timelines of clusters at a location, and choosing one
//	timeorder.go         times that are out of order, and the moments that they put in doubt
//	uploads.go           what the bucket has once had, and keeping that proof over an audit
//	verify.go            Verify
//	verifychain.go       replaying one history, and comparing its hashes
//	versions.go          what a versioned bucket keeps of it
//	watermarks.go        up to when each keyspace is complete
//	window.go            listing only the part of a long folder that an earlier moment needs
package contents
