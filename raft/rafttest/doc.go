// Package rafttest runs a group of cores on in-memory disks and state machines that fail on demand,
// all in one goroutine.
//
// Cluster drives the cores: it takes each Ready, queues updates on a Disk and applies committed
// entries. Its driver decides when messages arrive and writes complete. Package script is the
// driver for the transcripts in raft/testdata, and its TestRandomSchedules draws random ones. Other
// searches are in integration/hostsim (whole hosts) and diff (cores beside go.etcd.io/raft).
//
// Everything that happens is an Event. A Model tracks each replica by these events, and one Checker
// per invariant inspects it after every event. Nothing here is safe for concurrent use or reads
// a clock.
package rafttest
