// Command chaos runs a cluster of real processes under faults, and judges what its clients saw.
// Start it with scripts/chaos.sh.
//
// A run builds the programs, moves into namespaces of its own, bootstraps a cluster and puts load
// on it. Then it takes the steps of its schedule one by one: it ranks the nodes, injects the step's
// faults, ends them, and waits until the cluster has healed. At the end it reads everything back.
//
// A judge is one named property that the run checks, such as judgeHealing. The run's board
// (r.board) counts each judge's checks, and Reject records a failed one. The first rejection ends
// the run, so that the evidence is fresh. Most checks use r.eventually, which repeats a function
// until it succeeds, and rejects if the time for healing (--heal) passes first. A parameter called
// by names the judge to which a failure is charged.
//
// Each fault is a method of run that gets an activeFault (step.go), which has the nodes to strike
// and takes the fault's description for the report.
//
// Package schedule plans, cluster sets up the nodes, disk, clock, nameserver and the rig's network
// make the faults, load and judge are the clients and their judges, report draws the page, and
// cover reads the counters of coverage.
//
// # Files
//
//	main.go      the order of things, and signals
//	options.go   the flags, and what this machine has to leave out
//	build.go     builds the program, its last release and etcd
//	run.go       a run, from the first start to the last check
//	step.go      one step: ranks, sleep, and the record of its faults
//	process.go   kills, pauses, upgrades and crash points
//	links.go     faults of the network, also between the sites
//	paths.go     a smaller MTU, local drops and a missing route, and their judge
//	detours.go   cuts that a detour hides, steps without detours, and their judges
//	machine.go   faults of disks and clocks
//	members.go   nodes that join, drain and leave
//	outages.go   threats to all tenants: group 0 down, dead name servers, a crash loop
//	logins.go    a cold start under clients with passwords, and its judge
//	majority.go  judges that a keyspace with its majority serves, is backed up and can be exported
//	failover.go  the evidence for the judge of writes that must survive a lost node
//	tenants.go   keyspaces that are made, imported and deleted, and their judge
//	standby.go   the other site, a tenant that both sites hold, and the judge of its standby
//	switches.go  planned and forced switches between the sites, and their judges
//	backup.go    a keyspace whose past is recorded, the bucket's fault, and the judge of restores
//	inplace.go   restores in place under clients, and their judge
//	churn.go     a writer that keeps snapshots, flushes, sweeps and rewrites going
//	bucket.go    a bucket that loses objects, and its judge
//	bulk.go      the large keyspace, and the judge of its values
//	large.go     writes to it that pass the thresholds of memory
//	catchup.go   slow syncs, and a replica that must catch up under them
//	rot.go       damage below the page cache or on all replicas, and their judges
//	sizes.go     the sizes that a run has reached, and the judge of memory
//	early.go     counts the writes that followers have answered by themselves
//	coverage.go  the functions that a run has never entered
//	exits.go     judges nodes that exit unasked, and takes the operator's step
//	healing.go   judges healing, status and health, divergence and the files
//	observer.go  follows leaders and samples what the processes hold
//	leaks.go     judges those samples
//	plants.go    the faults that can be planted in the program, and what finds each
//	result.go    the result, the page and the evidence
package main
