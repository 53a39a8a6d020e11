// Package pagecache reads files past the page cache, and writes them out of it early.
//
// A file that is in use stays in the page cache for months, and an ordinary read of it says nothing
// about the disk. Damage below the cache then shows only after a reboot, possibly at all replicas
// at once. So whatever verifies stored bytes reads them through an [UncachedReader]. Where the
// cache still has the right bytes, Refresh writes them to the disk again.
//
// [WriteAt] hands a growing file to the disk in small steps. The disk then works while the writer
// does, and the next sync finds little left, so it does not delay the sync of the log.
package pagecache
