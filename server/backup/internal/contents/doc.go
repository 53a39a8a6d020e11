// Package contents lists and downloads what a backup location contains. The nodes use it to sort,
// audit and compare their backup, and package read builds restores on it.
//
// # Terms
//
// A timeline is one history of a cluster, with a folder of its own at the location.
//
// A keyspace is stored as bases and changes. A base is its whole state at one log index. Changes
// are the commands after the index From, up to To. Every other group, including the catalog, is
// stored as snapshots. Each of these is a section, which is compressed and encrypted by itself.
//
// An object is a series of sections, with an index at its end. The nodes upload the new sections of
// many keyspaces in one object, a pack. The coordinator later sorts the packs: it moves their
// sections into a folder for each keyspace, and deletes the packs. It also audits the location by
// listing all folders, and deletes what is older than the retention period.
//
// A [Piece] is one section of a pack, or a whole object in a folder. Its extent says which indexes,
// times and revision it covers, and is known without a download. A [History] is all pieces of one
// group under one name. A [Chain] is a base and the changes that follow it without a gap. A
// [Moment] is the time or the revision to restore. Times of type int64 are Unix milliseconds.
//
// The owners of a name are the groups that used it one after another, because the keyspace was
// restored, or deleted and created again.
//
// Three records spare a reader long listings, and reveal lost objects:
//   - The [Inventory] lists the objects that the newest states need.
//   - The [Watermarks] say how far each keyspace was once uploaded.
//   - The sorted-up-to mark says from which time on packs may be unsorted.
//
// # Reading
//
// [Open] or [NewReader] returns a [Reader] of one timeline. [Reader.Consult] joins the records, the
// saved catalog and the listings into an [Account], which contains the histories. The caller
// chooses pieces from those, and [Reader.ReadPieces] downloads and decodes them. If that fails
// because the nodes changed the location meanwhile, Consult repeats it with a new account.
//
// # Files
//
// Objects and downloads:
//
//	reader.go        Reader: listing the packs, and downloading pieces
//	object.go        uploading and downloading an object; ObjectError
//	retry.go         downloads and listings that resume after a failure
//	readback.go      reading an object back before deleting the ones that it replaces
//	faults.go        telling a damaged piece from a transient error
//	identityfile.go  the private keys that open an encrypted backup
//	packs.go         listing the packs
//	packtails.go     keeping what was downloaded of a pack for its index
//	spool.go         fetching each pack once for all keyspaces
//	indexcache.go    keeping indexes between readers
//	location.go      comparing locations
//	intervals.go     the intervals on which readers rely
//
// Histories:
//
//	keyspacehistory.go  pieces, histories and moments, and the chain that leads to a moment
//	chain.go            building chains
//	extents.go          ordering and naming extents
//	groupend.go         where a history ends
//	lastcommand.go      the last command of a piece
//	snapshots.go        the snapshots of the groups that are not keyspaces
//	timeorder.go        times that are out of order, and the moments that they put in doubt
//	mixed.go            detecting pieces of two clusters in one folder
//	integrity.go        checking many keyspaces for mixed histories and lost ends
//	presence.go         whether the objects of a chain exist
//
// Records of what was uploaded:
//
//	inventory.go    the objects that the newest states need, in place of a listing
//	intents.go      announcing uploads that the inventory does not list yet
//	seal.go         telling a complete inventory from a copy, or from an earlier one
//	recent.go       which moments the inventory serves, and listing folders for the others
//	window.go       listing only the part of a long folder that an earlier moment needs
//	watermarks.go   up to when each keyspace is complete
//	sortedupto.go   up to where the packs are sorted, so that readers list only the rest
//	uploads.go      joining those records, and finding lost snapshots
//	expirycheck.go  telling a deleted group that expired from one that is lost
//	account.go      Account: one view of the records, the catalog and the listings
//
// Saved catalogs and the owners of names:
//
//	catalogs.go           reading the saved catalogs
//	catalogparts.go       the objects that a saved catalog needs
//	tenures.go            the last saved row of a keyspace
//	oldcatalogs.go        whether a catalog is old enough to be without tenures
//	nameowners.go         the order in which groups owned a name
//	nameowners_level8.go  that order for keyspaces that lost their name without a tenure
//	resumed_level8.go     keyspaces that were resumed, and so have two histories
//	past.go               whether a name ever belonged to a keyspace with data
//
// Timelines:
//
//	timelines.go      the timelines at a location, and choosing one
//	movednote.go      the note that says where the backup moved
//	heartbeatkeys.go  the keys through which a cluster's heartbeat moves
//	sighting.go       reading the heartbeat, and waiting for it
package contents
