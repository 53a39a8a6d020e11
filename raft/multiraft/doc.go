// Package multiraft is the loop that drives every raft group of a node. It takes in messages, proposals and reads, steps the
// cores, sends their messages grouped by peer, writes the logs of all groups in one disk commit, applies committed entries and
// answers callers.
//
// A few workers own all cores, one log writer serves the disk, and a pool of appliers runs the state machines. No group has a
// goroutine or a timer of its own. The engine reaches the outside only through the interfaces in ports.go, and reports through
// Config.Events and Stats. DESIGN.md explains the loop. To follow a request, start in request.go; caller.leave in caller.go says
// what happens to a proposal when its caller leaves.
//
// The engine owns the machines given to AddGroup. The caller closes the log store and the transport after Close has returned.
//
//	e, err := multiraft.New(multiraft.Config{Self: 1, Log: store, Transport: transport, Seed: seed})
//	err = e.AddGroup(multiraft.GroupConfig{ID: 7, Machine: machine})
//	e.Start()
//	result, err := e.Propose(ctx, 7, []byte("command"))
//	answer, err := e.Query(ctx, 7, []byte("request"))
//	err = e.Close(ctx)
package multiraft
