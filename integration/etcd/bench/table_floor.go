package main

import (
	"flotilla/integration/etcd/rig"
	"flotilla/integration/internal/testbed"
)

// floorName is the name of the system that only replicates and syncs puts; see the command floor.
const floorName = "floor"

var floorProgram = testbed.NewProgram(floorName, func() (string, error) {
	return testbed.Build("flotilla/integration/etcd/bench/floor")
})

// floorSystem returns the floor, which package rig starts as if it were a build of etcd.
func floorSystem() system {
	return system{floorName, rig.Options{Server: rig.Etcd, Build: floorProgram, Nodes: 3}}
}

// storesNothing reports whether c is the floor, which can be neither filled nor checked.
func (c *cluster) storesNothing() bool { return c.Build == floorProgram }
