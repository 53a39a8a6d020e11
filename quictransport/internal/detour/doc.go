// Package detour takes the datagrams of two nodes around a broken path, through a third node that
// reaches both (quictransport/DESIGN.md#detours). It works below QUIC, which sees the same
// addresses as before. So the connection lives on, and stays encrypted from end to end.
//
// There is one hop, and no routing protocol. The rules are:
//
//  1. A node asks for a detour while it does not hear the peer directly, or loses much on the way
//     to it. While either end asks, both put copies of their datagrams into envelopes.
//  2. The envelopes go to the third node through which those of the peer arrive. While none do,
//     they go to two nodes at a time, the nearest first.
//  3. A node passes an envelope on only between two peers that it reaches directly.
//  4. Beside a detour, the same probes go both ways. It is kept only while it loses clearly fewer
//     of them, or while no datagram of QUIC arrives directly.
//  5. Only such a detour is reported, and for a while longer, since its path may break again.
//
// All times are counted in ticks, which are the transport's beacons. So a process that was paused
// takes nobody for silent.
//
// # Files
//
//	comparison.go  whether a detour does better than the direct path
//	envelope.go    the datagram, and the keys of a hop that authenticate it
//	last.go        the datagrams that are sent again when a detour begins
//	path.go        what is known of the direct path to one peer, and what follows from it
//	probes.go      the probes and their echoes
//	report.go      the detours that operators are told of
//	router.go      the peers, and what happens at a tick
//	traffic.go     what happens to each datagram
package detour
