// Package flotilla replicates your state machines with Raft. One node runs many groups, each with a
// log and a machine of its own. Nodes talk QUIC with TLS, keep their logs on disk, and move
// replicas automatically when nodes join or leave.
//
// docs/embedding.md teaches the package by example, and examples/ has whole programs. The program
// cmd/flotilla is built on it too: its keyspaces, each an etcd of its own, are groups whose machine
// is in package mvcc (see package server/keyspaces).
//
// # What is promised
//
// A command that succeeded is never lost while a majority of its group keep their disks. One that
// failed with [CodeUnknownOutcome] may have been applied. After any other error it was not, and
// never will be.
//
// # What you implement
//
// Each group needs a machine of its own. Every machine is a [StateMachine]:
//
//	// A Command has Data, Term and an Index that other commands may share.
//	Apply(batch []Command) (results [][]byte, err error)
//	Query(request []byte) ([]byte, error)
//
// A [Snapshotter] lets the log be shortened:
//
//	Freeze() (Frozen, error)
//	Restore(at Index, state io.Reader) error
//
// The [Frozen] state that it returns has:
//
//	WriteTo(w io.Writer) (int64, error)
//	Close() error
//
// A Snapshotter that keeps its state on disk must be [Durable]:
//
//	Applied() Index
//	HasState() bool   // optional: see StateReporter
//	StateSize() int64 // optional: see Sized
//	Close() error     // removes the state when the replica leaves this node
//
// A [ConcurrentQuerier], a [Comparable] and a [Progressor] add one method each:
//
//	QueryConcurrent(request []byte) ([]byte, error)
//	FreezeToCompare() (state Frozen, format string, err error)
//	Progress() *atomic.Uint64
//
// If you come from hashicorp/raft or have existing data, read
// docs/reference/from-hashicorp-raft.md first.
//
// # Starting a node
//
// Call [Open] on each node:
//
//	node, err := flotilla.Open(ctx, flotilla.Config{
//		NodeID: 1, Listen: "10.0.0.1:7400", Dir: "data", CADir: "ca", NewMachine: newCounter,
//		InitialCluster: map[flotilla.NodeID]string{
//			1: "10.0.0.1:7400", 2: "10.0.0.2:7400", 3: "10.0.0.3:7400",
//		},
//	})
//	err = node.WaitReady(ctx)
//
// Opening the same directory again gives the same node, or an error. [Host.Close] waits for
// everything that Open began, so that works in the same process too.
//
// # Writing and reading
//
// [Host.Group] returns a handle on one group, which works whether or not this node has a replica or
// leads. The groups from 1 on run your machine. Group 0 is flotilla's own, and holds the list of
// nodes and groups.
//
//	result, err := node.Group(1).ProposeWait(ctx, []byte("add 2"))
//	answer, err := node.Group(1).Query(ctx, nil)
//
// [Group.WhileLeader] runs work on whichever node leads.
//
// # Growing and shrinking
//
// A new node sets Config.Join instead of InitialCluster. [Host.Admin] removes nodes, and creates
// and deletes groups.
//
// # Status, backups and tests
//
// Package server opens a node that also has a status page, metrics and backups, and that the
// flotilla command can administer. [Restore] creates a new cluster from a backup. Package
// integration/clustertest runs a cluster inside a test.
//
// # Files
//
// For those who read the source. This package assembles a node from the packages in
// docs/internals/architecture.md, and its tests of whole clusters are in integration/library. The
// names of the files show its three subjects: the host, a group and a machine.
//
// The host, from its start to its end:
//
//	config.go                Config and its defaults
//	types.go                 aliases and errors
//	host.go                  Host, and when it begins to serve
//	host_open.go             the steps of Open and Close
//	host_identity.go         bootstrapping a cluster, joining one, or recognising it again
//	host_certificate.go      the node's certificate and its renewal; revoked certificates of peers
//	host_splitbrain.go       staying out of a cluster that has gone on without the node
//	host_refounded.go        stopping a cluster that was founded over an earlier one
//	host_rejoin.go           replacing a data directory that is unreadable, went back in time or
//	                         is refused; shutting out lost nodes
//	host_undecided.go        serving nothing until it is known that the cluster is a new one
//	host_aside.go            setting data aside: all before an empty start, or what is stray
//	host_wiped.go            joining again, while it runs, after a lost disk
//	host_lostdisk.go         nodes that wait on an empty directory, and giving the old one up
//	host_solevoter.go        holding a group's only voter until group 0 accepts its directory
//	host_readiness.go        when the node is ready
//	host_upgrade.go          the upgrade level: what peers report, and the wait for the floor
//
// The host and its peers:
//
//	host_forward.go          forwarded requests, between the engine and the transport
//	host_call.go             requests to a service of another node
//	host_etcdaddr.go         where other nodes serve etcd's API
//
// The host's administration and reports:
//
//	host_admin.go            Admin; Restore, which makes a new cluster from a backup
//	host_steward.go          what the steward, which carries out placement, may do to this node,
//	                         and the load that it measures
//	host_repair.go           reporting damage; what the scrub and the repairer may do to this node
//	host_status.go           Status and Stats
//	host_health.go           what is wrong with the node
//	host_events.go           events, and the log lines made of them
//	host_diskusage.go        the size of the data directory
//	host_kept.go             listing, saving and discarding what the node has set aside
//
// A group:
//
//	group.go                 Group, and its queries
//	group_propose.go         proposals
//	group_elsewhere.go       asking the other members, without a replica in service here
//	group_leader.go          waiting for a leader, and working while this node is one
//	group_condition.go       reads that avoid an unhealthy replica
//	group_monotonic.go       handles that read their own writes
//	group_commands.go        reading committed commands from the log
//	group_position.go        how far a replica has come, here or at another member
//	group_snapshots.go       the snapshot store and courier; Export
//	group_keyspace.go        what is special about groups that are keyspaces
//
// A machine:
//
//	machine.go               StateMachine and related interfaces; creating a group's machine
//	machine_methods.go       Shared; warning of optional methods that have a wrong signature
//	machine_foreignstate.go  which state the node has written, and so may erase
//	machine_hashcheck.go     Comparable; what the comparison of replicas may do to this node
//	machine_version.go       NeedsVersion; keeping an old program from new commands, kinds and states
//	machine_metadata.go      the machine of group 0
package flotilla
