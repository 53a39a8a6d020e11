// Package backup has the commands that save and restore data: backup, keyspace restore, cluster
// restore, snapshot and offline.
//
// # Files
//
//	backup.go           shows, stops, lists and verifies the continuous backup
//	configure.go        changes its settings, and keeps those that are omitted
//	guards.go           says what a change of its settings gives up, and refuses a slip
//	source.go           finds and opens the backup that a command reads
//	timelines.go            lists the timelines (histories) in a backup, and finds the cluster's own
//	settle.go           lists and settles the writes that only an earlier timeline has
//	running.go          asks the cluster about the keyspaces that the backup is compared with
//	verifyahead.go      fails a verified backup that is ahead of a running keyspace
//	verifylag.go        says how far a verified backup is behind the running keyspaces
//	deleted.go          finds the deletions that the backup has lost
//	listing.go          shows the progress of a long listing
//	purge.go            removes a deleted keyspace from the backup
//	purgechoice.go      which keyspaces of a name a purge takes, and what it advises for the rest
//	purgeremnants.go    the places that keep a purge from being complete, and its verdict
//	purgesearch.go      the search for those, and whose data a repeated purge looks for
//	purgecopies.go      finds the copies among them, here and in other clusters
//	purgeversions.go    finds the noncurrent versions in the bucket
//	purgeguard.go       refuses a forced purge while the cluster has the keyspace
//	restore.go          keyspace restore; see flotilla/internal/operator/keyspacerestore
//	restoreend.go       refuses a last state that lacks writes of a replaced or deleted keyspace
//	restoreconfirm.go   says what a restore changes, and asks for confirmation
//	restoreusers.go     reads a deleted keyspace's last Auth, and advises on the users of a restore
//	past.go             which tenant's past is read, and how far the backup reaches
//	pastchanges.go      what some revisions have changed, for an undo
//	times.go            reads the times that commands take
//	valueparts.go       finds the parts in which two values differ
//	valuediff.go        formats values and their differences
//	historyreach.go     whether a history has its whole period
//	historyprint.go     prints a history
//	history.go          backup history and backup get
//	undo.go             keyspace undo; see flotilla/internal/operator/undo
//	undoflags.go        its command line
//	undoresult.go       says what an undo does and leaves, and chooses its exit code
//	undolive.go         reaches the running keyspace, and checks that it can take an undo
//	undodiff.go         prints the difference that an undo would write
//	snapshot.go         snapshot, with snapshotsave.go and snapshotinspect.go
//	offline.go          offline verify and dump
//	offlinesave.go      offline save
//	clusterrestore.go   cluster restore; see flotilla/internal/operator/clusterrestore
//	nextsteps.go        the commands that start a restored cluster
package backup
