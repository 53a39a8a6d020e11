// Package node assembles the node that is shipped: the host, its keyspaces, the native server with
// metrics, the backup, the audit log, the HTTP port and the etcd port. It knows in which order they
// start and stop.
//
// "flotilla serve" runs one such node, "flotilla dev" several, and tests run them in their own
// process. Flags, the environment and signals stay with the program. The caller supplies the
// listeners, so a node also runs on a simulated network.
//
//	n, err := node.Start(ctx, node.Config{Host: flotilla.Config{...}})
//	<-n.Host.Ready()
//	err = n.Close(ctx)
//
// # Files
//
//	config.go        what a node is made of
//	node.go          starts the parts, and stops them
//	findings.go      the findings that belong to no part
//	http.go          the HTTP port and its limits
//	waiting.go       that port while the node waits to be admitted
//	certificates.go  reloads the certificates
package node
