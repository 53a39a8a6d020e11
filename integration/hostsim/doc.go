// Package hostsim simulates clusters of whole hosts in one goroutine. The network, the disks and
// the clocks are in memory and fail on demand. Package check holds the invariants. The first
// violation ends a run.
//
// These parts are the product's own code: the engine (multiraft.Stepper), the epoch fence, the
// catalog's commands, the kv machine, the snapshot store, the record of starts, and the decisions
// of package steward about tasks, joins and imports. So are the machine of a keyspace, in temporary
// files, and packages mvcc/watch and mvcc/expiry.
//
// These parts are imitated, so a run says nothing about the product's version of them:
//   - The transport with its handshake and generation check (frame.go, link.go, forward.go), and
//     the courier's streams (stream.go). The courier itself is the product's, without pacing,
//     deadlines and Close.
//   - The log store and the catalog's file (disk.go, machine.go), and opening and closing a node
//     (host.go).
//   - The steward's timers, its reading of the engine's status, and its calls of the engine
//     (steward.go).
//   - A join's retries, Config.Base and the writing of the new catalog (joining.go), and the
//     rejoining of a reverted disk.
//   - The order of an import's steps, and Importer.Make (importing.go).
//   - The commands of steward.Admin (operator.go) and the client (client.go).
//   - Package server/keyspaces (keyspace.go, keywatch.go) and the clients of a keyspace
//     (keyclient.go). Leases use the true time.
//
// Certificates, join tokens, the wait for an old directory to disconnect, and steward.ReplaceDisk
// are not simulated.
//
// These things happen in a run:
//   - Nodes crash, pause, join, leave and lose their disks. Only one disk is lost at a time, and
//     only when every group can survive that.
//   - Groups are created, imported and deleted.
//   - Snapshots are corrupted on disk, are damaged in transit and meet full disks.
//   - Whole zones crash, and the zones of nodes change. Dead nodes are replaced, and a synthetic
//     load makes replicas move (placement.go).
//   - Peers learn of most crashes quickly, and now and then wrongly consider a live node dead
//     (link.go).
//   - A forwarded request loses its connection, and may still reach the engine much later. In most
//     runs its origin then finds out the outcome (failover.go).
//   - In most runs followers commit by themselves, in some only from a certain moment on. A client
//     then gets its answer from the follower, and may read at once at another node (offers.go).
//
// Two functions make plans for runs with greater losses. With DrawDisaster, group 0 loses its
// majority, and package recovery brings it back. With DrawDataDisaster, the same happens to a
// keyspace, a group of kv or both. The decisions of package recovery, and its code for the
// surviving nodes, are the product's. Its loops, its calls between nodes and its file are imitated
// (disaster.go). There is no backup.
//
// A seed determines the cluster, the mix of faults, the load and the schedule. The same seed and
// code give the same run and the same Result.Hash. One to three times per run the faults stop and
// the cluster must heal: one leader per group, equal states, successful writes. At the end every
// caller must have an answer. A few runs have no faults and must keep their first leaders.
//
//	go run ./integration/hostsim/cmd/sim -seeds 1000     # look for a failing seed
//	go run ./integration/hostsim/cmd/sim -seed 17 -v     # replay one, with its trace
//
// # Files
//
//	sim.go, tasks.go, trace.go               a run, its scheduled tasks, and its trace and counts
//	plan.go, membership.go                   the plan of a run, chosen at random from its seed
//	faults.go, healing.go                    injecting faults; checking that the cluster heals
//	host.go, steward.go, sleep.go            a process, its steward, and its sleeping groups
//	disk.go, journal.go                      the log store
//	machine.go, state.go, snapshots.go       state machines; their snapshots, kept in snapdisk
//	link.go, frame.go, forward.go            connections, frames and forwarded requests
//	proposal.go, failover.go                 the checks of each proposal; tags and late requests
//	offers.go                                early answers, and the reads that follow a write
//	courier.go, stream.go                    snapshot transfers
//	client.go, operator.go                   clients of kv; the operator's commands
//	keyspace.go, keyclient.go, keywatch.go   a keyspace, its clients and its watchers
//	joining.go, placement.go                 joins; zones, dead nodes and load
//	imports.go, importing.go                 the plan and checks of imports; one import's steps
//	loss.go, revert.go                       lost disks, and disks that go back in time
//	disaster.go, fork.go                     lost majorities; what their recovery must keep
package hostsim
