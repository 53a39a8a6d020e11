// Command flotilla runs the nodes of a cluster and talks to them.
//
// Only this program reads flags, the environment and the configuration file; the library packages
// take everything from their Config. docs/reference/interfaces.md specifies the flags, outputs and
// exit codes that scripts depend on.
//
// # Packages
//
// All are in the folder internal. The commands:
//
//	app         the list of commands, their examples and groups, explain and version
//	serve       serve, dev, config, health
//	data        etcd, kv
//	keyspace    keyspace
//	backup      backup, keyspace restore, snapshot, offline
//	aside       aside
//	cluster     status, cluster, member, group, apply, debug, kubernetes
//	cert        cert
//	bench       bench
//	scripttest  the tests that run the program as a process
//
// What the commands share:
//
//	cmdline     finds the command, resolves its flags, and generates help and completions
//	shell       the standard streams, tables and JSON, confirmations, and readers of common flags
//	exit        gives each error its exit code and a next step
//	connect     the connection to a cluster over the native protocol
//	etcdclient  the client of etcd's API
//
// Each of the others has one small job: collect, datacheck, escape, logpipe, manual and progress.
//
// # Adding a command
//
//  1. Add a cli.Command to its family, or a new family to newApp in package app. Package cmdline
//     shows how flags are declared and read. Write the command as a func(context.Context,
//     *shell.Shell, *cmdline.Settings) error, and pass it to Shell.Action.
//  2. To talk to a cluster, take connect.Flags and do the work inside connect.WithClient, which
//     first reports wrong settings.
//  3. Print what was read with Shell.Show, and what was changed with Shell.ShowDone. Return errors
//     as they are: exit.Classify gives them their exit codes.
//  4. Add an example to internal/app/examples.go, its group to internal/app/layout.go, a test to
//     internal/scripttest/testdata/script, and its JSON to docs/reference/interfaces.md.
//
// If the nodes must learn a new operation, whether on the cluster or on a keyspace, give it a row
// in flotilla/internal/admin/ops and a handler in server/handlers.go or in its part. Package server
// has an example. Inside connect.WithClient, pass the connection to the row's Call. For a command
// that takes the names of several keyspaces, use eachKeyspace in package keyspace.
//
// A command that works on the keys of a keyspace, such as "etcd put", needs no change in the nodes.
// Take etcdclient.Flags, and call etcdclient.Read or etcdclient.Write inside
// etcdclient.WithKeyspace.
package main
