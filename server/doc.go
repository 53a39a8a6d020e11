// Package server serves a node's clients. It speaks the native protocol on QUIC connections that the transport hands over, and
// HTTP for the key-value API, health, metrics, status and a live page.
//
// Requests are checked, bounded and timed here, so a misbehaving client harms only itself. Its memory is bounded whatever it
// sends and however slowly it reads. No data is served until Host.Serving allows it. Every refusal is typed, and Close waits for
// all goroutines.
//
// Open starts a node together with its Server. The node's state machines may be your own:
//
//	node, err := server.Open(ctx, flotilla.Config{...}, server.Config{LocalNames: true})
//	go http.ListenAndServe("127.0.0.1:8080", node.Handler())
//	err = node.Backup(ctx, "night.snap")
//	err = node.Close(ctx)
//
// # Adding an administrative command
//
// Given a method of the host that does the work, a command touches three files:
//
//  1. client/protocol/admin.go: give the operation the next number and a row in adminOps.
//  2. server/admin.go: add a case to Administer that calls the method.
//  3. cmd/flotilla/group.go or member.go: add a subcommand that passes the operation to Client.Administer.
//     The subcommand "group snapshot" is an example.
//
// A new method goes into catalog/steward/admin.go, whose Admin is that of the host. A new kind of change to the catalog needs a
// Change in catalog/command.go. A shorthand in client/admin.go is optional.
// List the command in docs/INTERFACES.md and its number in docs/format.md.
// Commands that name a keyspace have a request of their own: see keyspace.go in these packages, and the recipe in cmd/flotilla/doc.go.
//
// The protocol needs no new version: on a node that does not know the operation, it fails as a bad request.
// Give a new operation a row in server/audit.go, or the audit log has only its number.
// A new operation or route is forbidden to restricted certificates until server/rights.go lists it.
package server
