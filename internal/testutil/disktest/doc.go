// Package disktest helps tests to damage stored data. [Disk] is a real file system whose disk can
// be corrupted below the page cache.
//
// [Layout] finds the parts of a keyspace's file, so that tests can aim damage at them and tell what
// it has hit. It follows internal/format/FORMAT.md, and shares no code with package mvcc.
package disktest
