// Package backup ships the changes of all keyspaces to a directory or a bucket as they happen, and
// brings any keyspace back to any moment from there. docs/backup.md is the manual, DESIGN.md has a
// row for each kind of object, and DESIGN.md#continuous-backup gives the reasons.
//
//	shipper := backup.Start(node, dir, logger) // at every node, after keyspaces.Node.Start
//	defer shipper.Close()
//
//	r, err := backup.Open(ctx, backup.Source{Location: bucket.Location{URL: "/mnt/backups"}})
//	state, err := r.Restore(ctx, "team-a", backup.Moment{Time: noon})
//
// # What is stored
//
// A keyspace's history consists of a base, which is its whole state at one index of its log, and
// the commands that it has applied since, each with its time. Applying them to the base again gives
// exactly the state at any later index, with leases, users and history.
//
// A section is one base or one run of commands, compressed and encrypted by itself. An object is a
// series of sections with an index in plain text at its end. Every five seconds a node puts the new
// sections of all keyspaces that it leads into one object, a pack. Later the coordinator sorts the
// sections of many packs into the folders of their keyspaces. It needs no private key for that.
//
// Objects never change. Sections may overlap, because a new leader can ship again what the old one
// has shipped; they agree where they do.
//
// Each Life (history) of a cluster has a folder of its own
// (DESIGN.md#timelines).
//
// # Files
//
// Package internal/records has the format: the keys, and the encoding of each object. These files
// store and load the records, for the nodes and the readers alike:
//
//	object.go          uploading and downloading an object; ObjectError
//	changes.go         the times that the commands of a section get
//	parenthash.go      finding the hash that ties a section to the history before it
//	lastcommand.go     finding the last command of a section
//	timelines.go           the timelines of clusters at a location, and choosing one
//	uploads.go         what the bucket has once had, and keeping that proof over an audit
//	expirycheck.go     telling a deleted group that has expired from one that is lost
//	watermarks.go      up to when each keyspace is complete
//	inventory.go       the objects that the newest states need, in place of a listing
//	intents.go         announcing the uploads that the inventory does not have yet
//	sortedupto.go           up to where the packs are sorted, so that readers list only the rest
//	seal.go            telling a complete inventory from a copy, or from an earlier one
//
// At the nodes:
//
//	shipper.go         Shipper: its rounds
//	handlers.go        the administrative commands that it carries out
//	report.go          its status, findings and metrics
//	tracker.go         how far each group is shipped, and what it has applied since
//	gossip.go          how the nodes share that, and keep it over a restart
//	pack.go            building and sending a pack
//	base.go            large bases, and the snapshots of groups that are not keyspaces
//	catalogwriter.go   saving a catalog whole, or as a diff
//	catalogdigest.go   recognizing that the catalog is saved already
//	configure.go       checking and storing the settings
//	stop.go            ending the backup, once it has all acknowledged writes
//	probe.go           checking that every node can use a location
//	lastsettings.go    the last settings for a location, with which a change is compared
//	folder.go          choosing the folder of the cluster's timeline
//	forkdetect.go      detecting a forked history in that folder
//	unverified.go      checking its last pieces against the Raft logs
//	reconcile.go       checking it against a recovered catalog
//	gonenodes.go       shutting the nodes that a recovery has given up out of it
//	shutout.go         how such a node stops itself
//	heartbeat.go       showing in the bucket that the cluster runs
//	heartbeatkeys.go   the keys through which that heartbeat moves
//	heartbeattokens.go telling the cluster's own beats from others
//	heartbeatreport.go warning of a heartbeat that cannot be stored
//	heartbeatwatch.go  staying out of a folder in which another cluster does
//	heartbeatwait.go   waiting for that heartbeat, in a recovery or a change of the settings
//	compare.go         comparing it with the survivors of a lost quorum
//	comparejob.go      what a node keeps between the comparisons of a recovery
//	listingjob.go      letting a listing outlast a request
//	survivorlogs.go    whether a survivor's log has the backup's last command
//	leftbehind.go      what a recovery has left in an earlier timeline
//	namedlocation.go      finding the location that a recovery is told to compare
//	missingwrites.go         tracking the writes of earlier timelines that the cluster lacks
//	missingwritesends.go     where the groups of an earlier timeline end
//	missingwriteslogs.go     asking the leaders about those ends
//	missingwritesjudge.go    whether the Raft logs have those writes
//	missingwritesrecord.go   storing the result
//	missingwritesreport.go   warning of it, and settling it
//	formerlocations.go    comparing the locations that the backup has left
//	movednote.go       telling such a place where the backup has gone
//	audit.go           comparing the folder with what was shipped
//	lifecycle.go       the bucket's lifecycle rules, and archived objects
//	refill.go          shipping again what is missing
//	deletions.go       keeping a deleted keyspace until it is shipped
//	savedrow.go        keeping it until a saved catalog has its row
//	shipnow.go         a round that comes early for it
//	lastlook.go        checking that the location has a group, before a deletion or a stop
//	rekey.go           beginning a series in the same folder, without a gap
//	coordinator.go     which node maintains the whole folder
//	maintenance.go     sorting packs into folders
//	readback.go        reading an object back before deleting those that it replaces
//	rewrites.go        reporting a small object that the bucket refuses to replace
//	clock.go           the time by which the retention goes
//	retention.go       removing what no kept moment needs
//
// Reading:
//
//	identityfile.go    reading the private keys that open an encrypted backup
//	reader.go          Reader: finding a cluster and the pieces of a keyspace
//	account.go         the one view of records, catalog and listing that every reader uses
//	list.go            List
//	tenures.go         the last saved row of a keyspace
//	nameowners.go         the order in which groups have had a name
//	keyspacehistory.go which pieces lead to a moment
//	recent.go          which moments the inventory serves, and listing folders for the others
//	window.go          listing only the part of a long folder that an earlier moment needs
//	timeorder.go        times that are out of order, and the moments that they put in doubt
//	doubt.go           refusing such a moment, and the revisions to choose from
//	mixed.go           refusing pieces of two histories
//	integrity.go       checking all keyspaces for mixed histories and lost tails
//	absence.go         whether a keyspace has ended while the backup was elsewhere
//	deletedend.go      whether the backup has the last writes of a deleted keyspace
//	replay.go          Restore
//	keyhistory.go      KeyHistory: which chains cover a period
//	keyreplay.go       the changes of some keys in one chain
//	changeset.go       ChangeSet: what a range of revisions has changed
//	laterwrites.go     whether a key that they deleted was written since
//	millisecond.go     refuses a time that is finer than the backup's
//	restoreeach.go     restoring many keyspaces side by side
//	presence.go        whether the objects of a dry run's plan exist
//	retry.go           downloads and listings that resume after a failure
//	faults.go          telling a damaged piece from a transient error
//	fallback.go        other chains to a moment, around such pieces
//	spool.go           fetching each pack once for all keyspaces
//	packtails.go       keeping what was downloaded of a pack for its index
//	scratch.go         whether the keyspaces fit on this machine
//	verify.go          Verify
//	verifychain.go     replaying one history, and comparing its hashes
//	losses.go          the faults that no replay shows
//	snapshots.go       finding the snapshots of the groups that are not keyspaces
//	catalogs.go        the saved catalogs, and which one a moment has
//	catalogparts.go    the objects that a saved catalog needs
//	policy.go          a keyspace's saved access rules and settings
//	bump.go            how far a restored revision must rise
//	past.go            which names have had a keyspace with data
//	tenants.go         whose each keyspace of a name was
//	origins.go         whose data each keyspace has
//	purge.go           removing a deleted keyspace
//	versions.go        what a versioned bucket keeps of it
//	plan.go            what a restore of the whole cluster takes
//	plansnapshots.go   reading the snapshots that a plan has chosen
//	furthest.go        the furthest state of a keyspace that such a restore can get
//	saved.go           the same groups one by one, for a restore of the whole cluster
//
// Reading the backups of older releases:
//
//	oldcatalogs.go     what a catalog of a lower upgrade level can tell
//	nameowners_level8.go  the order of the keyspaces that have lost their name without a tenure
//	policy_level8.go   their saved access rules and settings
//	resumed_level8.go  those that were resumed, and have two histories
package backup
