// Package timeline keeps two histories of a cluster out of one folder, and reports lost writes.
//
// The files:
//
//	comparer.go            comparing the backup with the survivors of a lost quorum
//	comparison.go          the listing that a recovery works from
//	forkcheck.go           finding a fork, and leaving the folder
//	forkdetector.go        what the node knows of forks in the folder
//	formerlocations.go     comparing the locations that the backup has left
//	gate.go                refusing the writes of a node that was given up
//	gonenodes.go           shutting the nodes that a recovery has given up out of it
//	heartbeatreport.go     warning of a heartbeat that cannot be stored
//	heartbeats.go          staying out of a folder in which another cluster does
//	heartbeatsender.go     showing in the bucket that the cluster runs
//	heartbeattokens.go     telling the cluster's own beats from others
//	heartbeatwait.go       waiting for that heartbeat, in a recovery or a change of the settings
//	jobs.go                creating and starting the jobs
//	lastcommand.go         comparing the last command of a piece with a log entry
//	leftbehind.go          what a recovery has left in an earlier timeline
//	losssearch.go          finding the earlier timelines to compare
//	missingwrites.go       tracking the writes of earlier timelines that the cluster lacks
//	missingwritesends.go   where the groups of an earlier timeline end
//	missingwritesjudge.go  whether the Raft logs have those writes
//	missingwriteslogs.go   asking the leaders about those ends
//	missingwritesrecord.go storing the result
//	missingwritesreport.go warning of it, and settling it
//	movednote.go           telling such a place where the backup has gone
//	namedlocation.go       finding the location that a recovery is told to compare
//	pastnames.go           which free names have data in the backup
//	pieceverifier.go       checking the folder's last pieces against the Raft logs
//	reconciler.go          checking the folder against a recovered catalog
//	recovery.go            the requests of a recovery
//	registry.go            choosing the folder of the cluster's timeline
//	restoregroup.go        restoring a group of kv in place
//	survivorlogs.go        whether a survivor's log has the backup's last command
package timeline
