// Package snapshottest is for tests only: a file system in memory for a snapshotstream.Store, which
// knows what is durable and what is not. It can lose its power at every step, run full, and
// flip bits.
//
// A power cut keeps everything that was synced. As POSIX allows, each other sector and directory
// entry may or may not survive.
//
//	disk := snapshottest.NewDisk()
//	disk.CutAfter(17) // 17 more changes succeed, and everything after them fails
//	cfg := snapshotstream.Config{Dir: "/", Files: disk, Free: disk.Free}
//	store, err := snapshotstream.Open(cfg)
//	...
//	disk = disk.Restart(snapshottest.Torn(rng)) // what is there afterwards
package snapshottest
