// Package ship uploads ("ships") a node's changes to the backup, and keeps the backup's folder in
// order. Start creates its jobs. Each job is a type that owns its state, and names the jobs that it
// uses in its fields.
//
// # Terms
//
//   - The location is the directory or the bucket of the backup. Each timeline, which is one
//     history of the cluster, gets a folder there. A local.Target is that folder, opened.
//   - A series is one run of the backup, with one location and one set of encryption keys.
//   - A base is a full copy of a keyspace at one log index, and changes are a run of its commands.
//     Any other group, such as the catalog in group 0, is saved only as snapshots.
//   - A section is one base, run of changes or snapshot, compressed and encrypted by itself. Its
//     extent names the group, and the log indexes and times that it covers. Its ties identify the
//     commands at its ends, so that readers notice sections from two different histories.
//   - A pack is an object with the sections that one node ships in one round.
//   - A piece is a section of a pack, or an object in a group's folder. A group's history is the
//     list of its pieces.
//   - A group's position says how far it is shipped, and its backlog what the local replica applied
//     since then (package progress).
//   - The inventory is a stored list of the newest pieces, which saves readers a listing. They
//     trust it only if it is sealed, which shows that it is no copy from another location.
//   - The coordinator is the node that works on the whole folder. It is the leader of group 0.
//     While there is none, the reachable node with the lowest id is the acting coordinator.
//
// # From a committed write to a sorted object
//
//  1. A replica applies the write, and keyspaceObserver adds it to the keyspace's backlog. Nothing
//     is copied. The Raft log keeps the command until it is shipped, up to a limit.
//  2. Every five seconds, rounds.round checks with package timeline that the folder holds this
//     cluster's history, and that no other cluster writes to it.
//  3. packer.ShipPack reads the commands after the position from the log of each keyspace that the
//     node leads, and uploads them all in one pack. A new keyspace gets a base instead. Large bases
//     and snapshots are uploaded in the background (uploadJobs), straight to their group's folder.
//     If the leader's log no longer contains the commands, it asks a follower to ship them.
//  4. Once the pack is stored, the node advances the positions and sends them to its peers. The
//     write can now be restored. After a failure the positions stay, and the next round tries
//     again.
//  5. About every 30 minutes the coordinator downloads the packs (sorter.SortPacks). It copies
//     their sections, still encrypted, into objects in the keyspaces' folders, and reads those
//     back. It adds them to the inventory, and only then deletes the packs. Last it raises the
//     sorted-up-to mark, the time from which readers list packs.
//
// The coordinator also deletes the objects that no restore within the retention period needs
// (retention), and compares the folder with the positions (auditor). The leaders ship again what an
// audit finds missing (packer.refill).
//
// Before a keyspace is discarded (deletions) or the backup ends (stopper), the leader ships the
// last writes, and checks that the location contains them (lastLooks).
//
// # Files
//
// Starting and reporting:
//
//	shipper.go       creating and starting the jobs
//	observer.go      what the keyspaces tell the backup
//	report.go        status, findings and metrics
//
// Uploading:
//
//	rounds.go        the loop that uploads
//	shipnow.go       asking for an early round
//	pack.go          building and uploading a pack
//	changes.go       encoding commands with their times
//	base.go          uploading bases
//	refill.go        shipping again what is missing, or in a leader's stead
//	uploadjobs.go    uploads that run in the background
//	snapshots.go     saving the groups that are not keyspaces
//	catalogwriter.go saving a catalog whole, or as a diff
//	catalogdigest.go recognizing that the catalog is already saved
//
// Maintaining the folder:
//
//	maintenance.go   scheduling the coordinator's work
//	sorter.go        sorting the packs into folders
//	batch.go         sorting one batch of packs
//	runs.go          which sections share an object
//	rewrites.go      retrying a small object that the bucket refuses to replace
//	retention.go     deleting what no restore needs
//	expiry.go        which pieces are expired
//	clock.go         the time that the retention uses
//	gonecatalogs.go  looking for catalogs of nodes that a recovery gave up
//
// Auditing:
//
//	auditschedule.go when to audit
//	audit.go         the steps of an audit
//	auditrun.go      the state of one audit, its inventory and its watermarks
//	auditresults.go  the results, at every node
//	latestindexes.go asking for each keyspace's last index
//	bucketrules.go   warning of the bucket's lifecycle rules
//	archivesearch.go finding archived objects
//
// Configuring, stopping and deleting:
//
//	configure.go     checking and storing the settings
//	lastsettings.go  finding the last settings for a location
//	probe.go         checking that every node can use a location
//	stop.go          ending the backup without losing a write
//	deletions.go     keeping a deleted keyspace until it is shipped
//	savedrow.go      keeping it until a saved catalog contains its row
//	coverage.go      whether a write is shipped, from memory
//	lastlook.go      whether a write is stored, from the location
package ship
