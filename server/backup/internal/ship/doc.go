// Package ship uploads a node's changes to the backup, and keeps the folder in order.
//
// The files:
//
//	audit.go         comparing the folder with what was shipped
//	auditresults.go  the results of the audits
//	auditschedule.go when to audit
//	base.go          uploading bases
//	batch.go         one batch of packs
//	catalogdigest.go recognizing that the catalog is saved already
//	catalogwriter.go saving a catalog whole, or as a diff
//	changes.go       the times that the commands of a section get
//	clock.go         the time by which the retention goes
//	configure.go     checking and storing the settings
//	coverage.go      whether the backup contains a write
//	deletions.go     keeping a deleted keyspace until it is shipped
//	expiry.go        which pieces have expired
//	gonecatalogs.go  looking for catalogs of nodes that were given up
//	lastlook.go      checking that the location has a group, before a deletion or a stop
//	lastsettings.go  the last settings for a location, with which a change is compared
//	latestindexes.go asking for each keyspace's last index
//	lifecycle.go     the bucket's lifecycle rules, and archived objects
//	maintenance.go   scheduling the coordinator's work
//	observer.go      what the keyspaces tell the backup
//	pack.go          building and sending a pack
//	probe.go         checking that every node can use a location
//	refill.go        shipping again what is missing
//	report.go        its status, findings and metrics
//	retention.go     removing what no kept moment needs
//	rewrites.go      reporting a small object that the bucket refuses to replace
//	rounds.go        the loop that uploads
//	runs.go          which sections share an object
//	savedrow.go      keeping it until a saved catalog has its row
//	shipnow.go       a round that comes early for it
//	shipper.go       creating and starting the jobs
//	snapshots.go     uploading snapshots of the groups that are not keyspaces
//	sorter.go        sorting packs into folders
//	stop.go          ending the backup, once it has all acknowledged writes
//	uploadjobs.go    uploads that run in the background
package ship
