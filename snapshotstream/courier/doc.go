// Package courier carries snapshots between nodes. It implements multiraft.Courier. A transfer is
// one conversation on one stream: a greeting that agrees on a snapshot (frame.go), then a session
// that moves it (sessionframe.go). The sender's side is in send.go and the receiver's in serve.go.
// ../DESIGN.md shows the exchange.
//
// A snapshot is accepted only if its sender has applied the current epoch and the group's core has
// accepted the announcement. A snapshot that the receiver has in part is preferred. Nothing runs
// after Close.
//
//	c := courier.New(courier.Config{
//		Store: store, Open: open, Fence: fence, Events: events,
//		Offer: engine.OfferSnapshot, Install: engine.InstallSnapshot,
//	})
//	engine's Config.Courier = c; the transport's Config.Snapshot calls c.Serve
//	c.Close()
package courier
