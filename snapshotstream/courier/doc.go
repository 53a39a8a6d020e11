// Package courier carries snapshots between nodes. It implements multiraft.Courier. A transfer is
// one conversation on one stream: a greeting that agrees on a snapshot (frame.go), then a session
// that moves it (sessionframe.go). The sender's side is in send.go and the receiver's in serve.go.
// ../DESIGN.md shows the exchange.
//
// The receiver accepts a snapshot only if two checks pass. The sender must have applied the current
// epoch. And the receiver's Raft core for the group must accept the message that announces the
// snapshot.
//
// The sender may offer several snapshots. The receiver prefers one of which it already has a part,
// so that a broken transfer resumes. Otherwise it picks the newest.
//
// A node sets up its Courier as follows. Nothing runs after Close.
//
//	c := courier.New(courier.Config{
//		Store: store, Open: open, Fence: fence, Events: events,
//		Offer: engine.OfferSnapshot, Install: engine.InstallSnapshot,
//	})
//	// Set multiraft.Config.Courier to c, so that the engine can send snapshots.
//	// Have quictransport.Config.Snapshot call c.Serve, to receive them.
//	c.Close()
package courier
