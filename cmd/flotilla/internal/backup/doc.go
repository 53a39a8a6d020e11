// Package backup has the commands that save and restore data: backup, keyspace restore, cluster
// restore, snapshot and offline.
//
// # Files
//
//	backup.go           shows, stops, lists and verifies the continuous backup
//	configure.go        changes its settings, and keeps those that are omitted
//	guards.go           says what a change of its settings gives up, and refuses a slip
//	source.go           finds and opens the backup that a command reads
//	timelines.go        lists the timelines in a backup, and suggests another one
//	settle.go           lists and settles the writes that only an earlier timeline has
//	running.go          asks the cluster about the keyspaces that the backup is compared with
//	verifyahead.go      fails a verified backup that is ahead of a running keyspace
//	verifylag.go        says how far a verified backup is behind the running keyspaces
//	deleted.go          fails a verified backup that has lost a deletion
//	listing.go          shows the progress of a long listing
//	purge.go            backup purge; see flotilla/internal/operator/purge
//	restore.go          keyspace restore; see flotilla/internal/operator/restorepoint and keyspacerestore
//	restoreconfirm.go   says what a restore changes, and asks for confirmation
//	past.go             opens the backup for history, get and undo; see flotilla/internal/operator/tenantpast
//	times.go            reads the times that commands take
//	valueparts.go       finds the parts in which two values differ
//	valuediff.go        formats values and their differences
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
