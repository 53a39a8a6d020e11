// Package flotilla is what an embedder imports: many Raft groups on one node, replicated over QUIC, logged in bbolt,
// fenced by a cluster epoch.
//
// Open takes a Config and a data directory and returns a running Host; Host.Group is a handle on one group, to
// propose commands to its StateMachine and to ask it questions. Group 0 is the metadata group, whose machine is the
// catalog; the groups from 1 on run what Config.NewMachine makes.
//
// If Propose succeeds, the command is never lost while a majority of the group keep their disks. After CodeUnknownOutcome it may
// have been applied; after any other error it was not.
//
// A restart from a directory gives the same node or an error. Close waits for everything that Open began, so
// the same process can open the directory again. Example:
//
//	host, err := flotilla.Open(ctx, flotilla.Config{
//		Dir: "data", NodeID: 1, Bootstrap: true, TLSDir: "tls",
//		NewMachine: func(flotilla.GroupID) flotilla.StateMachine { return newCounter() },
//	})
//	<-host.Ready() // in a select with host.Failed, which is closed when it never becomes ready
//	leader, err := host.Group(1).WaitLeader(ctx)
//	result, err := host.Group(1).Propose(ctx, []byte("add 2"))
//	answer, err := host.Group(1).Query(ctx, nil)
//
// docs/embedding.md explains the ownership of slices, and what happens when a machine fails or blocks.
package flotilla
