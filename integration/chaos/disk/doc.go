// Package disk is the disk under one flotilla process, with the faults that disks have. It runs
// on Linux.
//
// [Mount] gives a FUSE file system that this process serves from its memory, and which has every
// fault. It needs root and /dev/fuse. [Plain] gives an ordinary directory, whose files can only be
// damaged, wiped and copied.
//
//	d, err := disk.Mount(dir, seed)
//	if errors.Is(err, disk.ErrNoFUSE) {
//		fmt.Println(err) // names the faults that are left out, and why
//		d, err = disk.Plain(dir, seed)
//	}
//	defer d.Close()
//	// Start a node with --data dir, write to it, kill it and wait for its end.
//	forgotten, err := d.PowerCut()
//
// The process that serves a mount should not open files in it, nor start a child with its working
// directory there. If that process is killed during such a call, the kernel waits for ever for an
// answer that nobody is left to give. [Disk.CopyTo] reads without the kernel. When the serving
// process ends, all calls of other processes fail at once. Its mounts then stay behind as dead
// entries, unless it ran in a mount namespace of its own.
//
// The file system has regular files, directories and hard links. It has shared mappings, and the
// kernel handles flock, fadvise and sync_file_range. It refuses symbolic links, fallocate,
// O_TMPFILE and extended attributes, none of which flotilla needs.
//
// The files:
//
//	disk.go    Disk, and the calls that make faults
//	volume.go  the tree of files, its space, and the model of a power cut
//	content.go the bytes of one file, synced and not
//	names.go   changes of directories that are not durable yet
//	gate.go    delays, hangs and fails calls
//	kernel.go  answers the kernel's requests
//	mount.go   mounts, unmounts and empties the kernel's caches
//	damage.go  flips bits and cuts files
//	rot.go     flips bits below the kernel's cache
//	inuse.go   finds the bytes of a file that flotilla still needs
//	plain.go   the ordinary directory
package disk
