// Package status is the folder of everything that tells an operator how a cluster is doing. It has
// no code of its own.
//
// A status is made in three steps:
//
//  1. Each node reports on itself, and each part of a node adds its own findings. A finding is one
//     thing that is wrong, with a code, a level and a next step.
//  2. The node that is asked surveys all others, and judges the nodes and groups together.
//  3. The findings are folded under their causes, for `flotilla status` and the status page.
//
// # Packages
//
//	findings       declares every kind of finding, and links it to the troubleshooting guide
//	findings/emit  makes a finding of a declared kind
//	survey         step 2
//	serving        whether the clients of a keyspace can read and write
//	selection      limiting steps 1 and 2 to some keyspaces, without judging the cluster
//	advice         the next steps that differ for the keyspaces of a standby
//	causes         step 3
//	diagnose       why a keyspace is slow: its busiest clients and slow requests
//
// Package flotilla/client/protocol declares the records of a status. Package flotilla/server does
// step 1 in report.go, and serves the result in status.go and page.go. Its package bundle collects
// a node's files for `flotilla debug bundle`. The command is in cmd/flotilla/internal/cluster.
package status
