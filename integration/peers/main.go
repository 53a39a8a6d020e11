// Command peers runs one workload over flotilla, hashicorp/raft and etcd, and compares them
// (docs/reference/performance.md).
package main

import (
	"flotilla/integration/peers/bench"
	"flotilla/integration/peers/system/etcd"
	"flotilla/integration/peers/system/hashicorp"
	"flotilla/integration/peers/system/ours"
)

func main() {
	bench.Main(ours.System, hashicorp.WAL, hashicorp.TunedWAL, hashicorp.Bolt, etcd.System)
}
