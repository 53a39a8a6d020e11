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
// A Snapshotter that keeps its state on disk is a [DiskMachine], in a directory that the node owns:
//
//	Applied() Index
//	Release() error // closes its files
//
// One that has files of its own elsewhere must be [Durable] instead:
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
// [Group.QueryAt] and [Group.Changes] give a state and every command after it.
//
// [Group.WhileLeader] runs work on whichever node leads, and [Host.WhileLeader] does so for every
// group of a kind.
//
// # Growing and shrinking
//
// A new node sets Config.Join instead of InitialCluster. [Host.Admin] removes nodes, and creates
// and deletes groups. [Admin.EnsureNamedGroup] creates one that [Host.NamedGroup] finds by name.
//
// # Status, backups and tests
//
// Package server opens a node that also has a status page, metrics and backups, and that the
// flotilla command can administer. [Restore] creates a new cluster from a backup, and
// [Host.Recover] goes on from the survivors after a lost quorum. Package integration/clustertest
// runs a cluster inside a test.
//
// # The implementation
//
// This package contains only the API and its contracts. Package internal/host implements it, and
// ARCHITECTURE.md shows the layers. The tests of whole clusters are in integration/library.
package flotilla
