// Command dragonboat is peers with dragonboat in the place of etcd. It is a module of its own, so
// that the gate neither downloads nor compiles dragonboat.
package main

import (
	"flotilla/integration/peers/bench"
	"flotilla/integration/peers/system/hashicorp"
	"flotilla/integration/peers/system/ours"
)

func main() {
	bench.Main(ours.System, hashicorp.WAL, hashicorp.TunedWAL, hashicorp.Bolt, withTan, withPebble)
}
