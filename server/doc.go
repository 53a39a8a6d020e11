// Package server is a node's side towards clients: the native protocol over QUIC connections that the
// transport hands over, and HTTP with the key-value API, health, metrics, status and a live page.
//
// It hides shards, groups and the key-value machine's byte forms from clients, and clients from the host: requests are
// bounded, checked and timed here, and what a client does badly costs that client alone. It guarantees that nothing is
// served before the host's readiness latch (P13); that memory for one client is bounded whatever it sends and however
// slowly it reads; that every refusal is typed; and that Close joins every goroutine.
//
//	s := server.New(host, server.Config{Metrics: registry})
//	// Config.ClientConn of the host: s.ServeClientConn
//	// an http.Server's Handler: s.Handler()
//	err := s.Close(ctx)
//
// # Adding an administrative command
//
// Given a method of the host that does the work, a command touches three files:
//
//  1. client/protocol/admin.go: give the operation the next number and a row in adminOps.
//  2. server/admin.go: add a case to Administer that calls the method.
//  3. cmd/flotilla/group.go or member.go: add a subcommand that passes the operation to Client.Administer.
//
// The protocol needs no new version: on a node that does not know the operation, it fails as a bad request.
package server
