// Package timeline keeps two histories of a cluster from mixing in the backup, and reports the
// writes that the cluster lost when its history changed.
//
// # Terms
//
//   - A location is a bucket or a directory that holds backups.
//   - A timeline is one history of a cluster. It has a folder of its own at the location.
//   - A series is a run of the backup with one location and one set of keys.
//   - A piece is a stored part of one group's history: a run of commands (changes), a full copy of
//     a keyspace (a base), or a snapshot of another group. Its extent says that it ends at the log
//     index To, with the keyspace at Revision, at the time Last.
//   - A group's position is the log index up to which the nodes remember uploading ("shipping") it.
//   - A watermark is a stored record of the index up to which a keyspace's backup was once
//     complete.
//   - A successor is a group that took over the name of a keyspace, as after a restore in place.
//   - A gone node is one that a recovery gave up. The remaining nodes are the survivors.
//   - The coordinator is the node that maintains the folder, normally the leader of group 0.
//
// # How a fork arises
//
// A fork means that the folder contains commands that the cluster no longer knows. Say that a
// keyspace is uploaded up to index 120. All disks are then reverted to a snapshot, in which its log
// ends at 100. The cluster starts normally, and gives the indexes 101 to 120 to new commands. If it
// uploaded them to the same folder, a restore could combine pieces of both histories into a state
// that never existed, and the retention would delete the only copy of the lost writes.
//
// A recovery from a lost quorum causes a fork in the same way, if the survivors are behind the
// backup. So does a gone node that still runs and uploads.
//
// # How a node detects it
//
// Nothing on reverted disks looks wrong, so a node that starts uploads nothing until it or a peer
// has listed the folder ([ForkDetector]). It then checks the last piece of each group
// ([ForkCheck]). A piece at or below the group's position is one that the cluster remembers. Any
// other piece is compared with the group's Raft log. After an ordinary crash, the log holds the
// piece's last command at the same index. If the leader's log ends earlier or holds another command
// there, or if the piece contradicts the catalog, the node has found a fork.
//
// A recovery checks for itself: it compares the backup with the survivors' logs ([Comparer]), and
// afterwards with the recovered catalog ([Reconciler]). The survivors also watch for late uploads
// of gone nodes ([GoneNodes]).
//
// # What happens next
//
//  1. The node stops uploading, tells its peers, and stores a fork marker in the folder.
//  2. The leader of group 0 records a new timeline in the backup's settings ([Registry]). Every
//     group begins again with a full copy in the new folder.
//  3. The old folder is kept, and nothing in it expires.
//  4. The leader works out which of its writes are missing from the cluster ([MissingWrites]).
//     Status warns until the operator restores them, or settles them as not wanted.
//
// # Who may write
//
// Two kinds of node must neither write to the folder nor begin a timeline, and the [Gate] refuses
// both. A gone node finds a marker that the survivors stored for it. A clone, which runs on copies
// of the disks beside its original, sees the original's heartbeat advance ([Heartbeats]).
//
// # Files
//
// Shared:
//
//	jobs.go                creating and starting the jobs
//	lastcommand.go         comparing the last command of a piece with a log entry
//	registry.go            choosing, announcing and beginning a timeline
//
// Forks:
//
//	forkdetector.go        whether the node may upload, given what it knows of forks
//	forkcheck.go           listing the folder, and leaving it after a fork
//	pieceverifier.go       checking the folder's last pieces against the Raft logs
//	reconciler.go          checking the folder against a recovered catalog
//
// Gone nodes and clones:
//
//	gate.go                refusing their writes
//	gonenodes.go           storing markers for gone nodes, and watching for their uploads
//	heartbeats.go          reading the heartbeat
//	heartbeatsender.go     sending it
//	heartbeattokens.go     telling the cluster's own beats from others
//	heartbeatwait.go       waiting for it to advance or lapse, in an operator's command
//	heartbeatreport.go     warning if it cannot be stored
//
// Recoveries:
//
//	recovery.go            the requests of a recovery
//	comparer.go            comparing the backup with the survivors of a lost quorum
//	comparison.go          the listing that a recovery works from
//	survivorlogs.go        whether a survivor's log contains the backup's last command
//	namedlocation.go       finding the location that a recovery is told to compare
//	restoregroup.go        restoring a group of kv in place
//	leftbehind.go          warning of what an unfinished recovery left in an earlier timeline
//
// What earlier timelines contain:
//
//	missingwrites.go       keeping the record of missing writes up to date
//	losssearch.go          finding the earlier timelines to compare
//	missingwritesends.go   listing where their groups end
//	missingwriteslogs.go   asking the leaders about those ends
//	missingwritesjudge.go  deciding whether the writes are missing
//	missingwritesrecord.go storing the result
//	missingwritesreport.go warning of missing writes, and settling them
//	formerlocations.go     comparing the locations that the backup left
//	lefttimelines.go       listing the timelines that the cluster left
//	movednote.go           recording there where the backup moved
//	pastnames.go           which free names still have data in the backup
package timeline
