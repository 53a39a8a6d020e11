// Package moving tries the migration from a live source with real processes: keyspace follow,
// compare, switch and finish. The sources are Debian's etcd 3.4, etcd 3.7 and a second flotilla
// cluster. scripts/moving.sh runs the trials, which are small unless the flag -full is given.
//
// The harness:
//
//	main_test.go      flags, programs and namespaces
//	migration_test.go a source beside a target, partitions, and waiting
//	site_test.go      one cluster: its clients, and killing and pausing its nodes
//	commands_test.go  the commands and what they print
//	require_test.go   checks of a finding, a refused switch and a fence
//	equal_test.go     a comparison of both sides that does not use keyspace compare
//	shapes_test.go    random requests for every shape of a revision
//	writelog_test.go  writers at both sides, and the check of what was acknowledged
//
// The trials:
//
//	forwarded_test.go switches while clients use the keyspace with --forward
//	replay_test.go    random revisions under faults at both ends
//	problems_test.go  a planted difference, and the problems that status must name; tag long
//	faults_test.go    the loss of the leader or the quorum during a switch, and the way back
//	fence_test.go     the fence under NOSPACE, and the flags of etcd that a switch names
//	lost_test.go      --source-lost, and a source that returns
//	upgrade_test.go   a source that is upgraded from etcd 3.4 to 3.7; tag long
//	backlog_test.go   what catching up costs the source; tag long
//	twosites_test.go  a site that is lost and comes back; tag long
//	writerate_test.go a keyspace at its write rate, at far nodes and beside a standby; tag long
//	tenants_test.go   the clients of twosites_test.go
//	figures_test.go   the lag, the cost to the source, and idle standbys
package moving
