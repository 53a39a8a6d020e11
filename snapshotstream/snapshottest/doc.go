// Package snapshottest is for tests only: a file system in memory for a snapshotstream.Store, which
// knows what is durable and what is not. It can lose its power at every step, run full, and
// flip bits.
//
// A power cut keeps everything that was synced. As POSIX allows, each other sector and directory
// entry may or may not survive.
//
//	disk := snapshottest.NewDisk()
//	disk.CutAfter(17)                       // the 17th change from now on fails, and everything after it
//	store, err := snapshotstream.Open(snapshotstream.Config{Dir: "/", Files: disk, Free: disk.Free})
//	...
//	disk = disk.Restart(snapshottest.Torn(rng)) // what is there afterwards
package snapshottest
