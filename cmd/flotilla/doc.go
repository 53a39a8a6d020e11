// Command flotilla runs the nodes of a cluster and talks to them.
//
// Only this program reads flags, the environment and the configuration file; the library packages take everything from their
// Config. docs/reference/interfaces.md specifies the flags, outputs and exit codes that scripts depend on, and testdata/script tests them.
//
// # Files
//
// What all commands share:
//
//	main.go           the list of commands, and the shell: stdin, stdout and stderr as commands see them
//	internal/cmdline  finds the command, resolves its flags, and makes the help, the manual and the completions
//	examples.go       the examples of --help and the manual; man.roff has the rest of the manual
//	output.go         tables and JSON; done.go prints the result of a change
//	exit.go           gives each error its exit code and a next step
//	confirm.go        asks before something is given up
//	costs.go          says how much that is
//
// Running nodes:
//
//	node.go           starts a node from its settings, and stops it; package flotilla/internal/node assembles it
//	coverage.go       writes the counters of coverage every second, only in the build of scripts/chaos.sh --cover
//	serve.go          runs one node, with its flags in serveflags.go and serveetcd.go; memory.go, sdnotify.go and
//	                  certwatch.go help it
//	dev.go            runs several in one process; devcontrol.go kills and restarts them, devfile.go lets other commands
//	                  find them, and devdata.go, devetcd.go and devlive.go have directories, etcd ports and the display
//
// Commands that speak the native protocol, through connect.go:
//
//	keyspace.go       manages keyspaces, with keyspaceaccess.go (who may come in) and keyspacefile.go (import and export)
//	keyspaceprefix.go imports one prefix of a shared etcd
//	keyspaceusage.go  shows how keyspaces are used: keyspace show and top
//	keyspacespace.go  why a keyspace is full, for keyspace show; keyspace compact
//	keyspacecallers.go  its clients, slow requests and expiring certificates, for keyspace show
//	keyspacefollow.go follows a running etcd and compares with it; keyspaceswitch.go takes over and finishes, and keyspacelink.go
//	                  shows the link
//	backuplives.go    lists the lives in a backup, and knows the cluster's own
//	backup.go         configures, lists, verifies and assembles the continuous backup; backupsource.go finds it, and
//	                  keyspacerestore.go restores and copies keyspaces; keyspaceterms.go gives them back their trust, and
//	                  backuppurge.go removes them from the backup
//	member.go         manages nodes, with force.go (what a removal costs), canstop.go, token.go and follow.go (--wait)
//	sideeffects.go    says how a command changes who may do what in a keyspace
//	revoke.go         revokes certificates, and suspends keyspaces
//	cluster.go        shows and changes the settings of the cluster and of keyspaces
//	apply.go          makes the cluster match a file, and prints it as one
//	debug.go          saves the debug bundle
//	clusterrecover.go recovers group 0 after the loss of its majority
//	grouprecover.go   does the same for the groups of kv
//	group.go, kv.go, status*.go, snapshotsave.go, bench.go
//
// Commands that speak etcd's API:
//
//	etcd.go           put, get and del; etcdwatch.go and etcdlease.go have the others
//	etcdconnect.go    finds the nodes, names the keyspace and verifies certificates
//	etcdclient.go     goes from node to node; etcderrors.go says when that is safe
//	benchrun.go       plays a load of internal/admin/workload for benchkeyspaces.go and benchetcd.go, whose flags are in benchplan.go
//	benchtenant.go    connects to a tenant of that load through benchendpoint.go, and removes its keys
//	benchresult.go    prints what was measured, with benchmeter.go (the servers' metrics) and bencherrors.go
//
// The rest works on files (cert.go, certrights.go, offline*.go, snapshot*.go, config.go) or asks a node over HTTP (health.go).
// kubernetes.go has the jobs of the Helm chart, whose work is in internal/admin/helm.
// explain.go prints entries of the manual, which internal/manual finds and also serves as web pages.
// version.go names the release, and latencies.go keeps the times that bench prints.
//
// # Adding a command
//
//  1. Add a cli.Command to its family, or a new family to newApp. Package cmdline shows how flags are declared and read.
//  2. To talk to a cluster, take clientFlags and do the work inside withClient, which first reports wrong settings.
//  3. Print what was read with shell.show, and what was changed with shell.doneAs. Return errors as they are: classify gives them
//     their exit codes.
//  4. Add an example to examples.go, a test to testdata/script, and the command to docs/reference/interfaces.md.
//
// If the nodes must learn a new operation, whether on the cluster or on a keyspace, give it a row in internal/admin/ops/table.go and a handler
// in server/handlers.go. Package server has an example. Inside withClient, pass the connection to the row's Call. For a command that
// takes the names of several keyspaces, use connection.eachKeyspace.
//
// A command that works on the keys of a keyspace, such as "etcd put", needs no change in the nodes. Take etcdClientFlags, and call
// etcdRead or etcdWrite inside withKeyspace.
package main
