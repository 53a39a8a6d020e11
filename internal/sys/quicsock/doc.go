// Package quicsock stands between quic-go and the network, and does there what the kernel does for
// a user of TCP (quictransport/DESIGN.md#bad-paths). Nodes, clients and joiners all use it.
//
//   - Packets keep one size, so a path whose MTU falls loses none of them (Config).
//   - A datagram that cannot be sent is lost like any other, and ends no connection (Wrap).
//   - A kernel that refuses batches of datagrams gets them one by one.
//   - An answer follows the routing table, on whichever interface the question came.
//   - A closed port is reported, so that a peer's death is noticed at once.
//   - The owner learns of each hidden error, and may send datagrams another way (Hooks).
//
// All but the first need Linux.
package quicsock
