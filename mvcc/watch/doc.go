// Package watch holds the rules of etcd's watches: which events a watch gets, in which responses,
// and which revision a progress notification may name. It has no clock, goroutine, lock or I/O.
//
// A [Hub] serves one keyspace at one node. Its caller reads the history after [Hub.Revision] from
// any replica and passes it to [Hub.Publish]. All replicas have the same history, so the source may
// change between two batches and may lag.
//
// A [Stream] is one client's sequence of requests and responses. A watch is live while Publish
// feeds it. It is behind if it starts in the past, or if an event found its stream's queue full. A
// watch that is behind holds a revision and no events. After each request, and whenever the stream
// is woken, the caller does this:
//
//	for {
//		send(stream.Take())
//		from, behind := stream.Behind()
//		if !behind {
//			break
//		}
//		stream.CatchUp(read(from))
//	}
//
// That walks over all events of the keyspace. A stream that is far behind can [Leap] instead, with
// just the events of its own keys.
//
// Calls on a hub and its streams must not overlap. Other calls may come between any two of them.
package watch
