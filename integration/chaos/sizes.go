package main

import (
	"fmt"
	"strings"
	"sync"

	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/disk"
)

// Flotilla handles large data with other code than small data, so a run with only small data leaves
// that code untested. The run therefore tracks the largest value that it has seen of several sizes.
// The report compares each with the thresholds at which the code changes, and so shows what the run
// has covered.
//
// measure is one kind of size. The table thresholds has the name of each.
type measure int

const (
	// keyspaceSize is the size that the status reports for a keyspace, and fileSize the size of a
	// keyspace's file on disk.
	keyspaceSize measure = iota
	fileSize
	// revisionSize is the size of the values that one revision writes.
	revisionSize
	// manyKeysSize is the total length of a large set of keys that is read and deleted.
	manyKeysSize
	snapshotSize
	logSize
	// baseSize is the size of a base, which is a full copy of a keyspace in the backup.
	baseSize
	memorySize
	measures // the number of measures
)

// nodeMemory is the memory that each node is told it has, in bytes. Some thresholds are a share
// of it.
const nodeMemory = cluster.MemoryMiB << 20

// threshold is a size above which flotilla takes another code path, given the flags that the nodes
// have here. path is a short label for that code path in the report.
type threshold struct {
	bytes int64
	path  string
}

// thresholds has the name and the thresholds of each measure. The numbers are copies of constants
// in the packages that the comments name. In the labels, "in slices" means that the work is done in
// several steps. A reference snapshot refers to the keyspace's file instead of copying it. A pack
// is an object of the backup that holds data of many keyspaces.
var thresholds = [measures]struct {
	name string
	list []threshold
}{
	// mvcc
	keyspaceSize: {"keyspace", []threshold{{32 << 10, "reference snapshots"}, {1 << 20, "reading them in pieces"}}},
	fileSize:     {"file of a keyspace", []threshold{{nodeMemory / 256, "scrubs, sweeps and rewrites in slices"}}},
	revisionSize: {"revision", []threshold{ // mvcc, server/keyspaces
		{nodeMemory / 256, "a flush by size"}, {1 << 20, "watches in slices"}, {nodeMemory / 32, "a large batch"},
	}},
	manyKeysSize: {"set of keys read and deleted", []threshold{
		{4096 * longKeyBytes, "deletion in slices"}, {nodeMemory / 16, "the cache"},
	}},
	// snapshotstream
	snapshotSize: {"snapshot on a disk", []threshold{
		{4 << 20, "a transfer's window and syncs"}, {16 << 20, "its recheck"},
	}},
	logSize: {"file of the log", nil},
	baseSize: {"base in the backup", []threshold{ // server/backup
		{256 << 10, "an object of its own"}, {4 << 20, "streaming and renewal by size"}, {16 << 20, "a whole pack"},
	}},
	memorySize: {"memory of a node", nil},
}

// sizes holds the largest value of each measure that the run has seen, in bytes.
type sizes struct {
	mu      sync.Mutex
	largest [measures]int64
}

func (s *sizes) observe(m measure, bytes int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.largest[m] = max(s.largest[m], bytes)
}

// observeFiles records the sizes of the largest files on a node's disk.
func (s *sizes) observeFiles(d *disk.Disk) {
	s.observe(fileSize, d.Largest(disk.Keyspace))
	s.observe(snapshotSize, d.Largest(disk.Snapshot))
	s.observe(logSize, d.Largest(disk.Log))
}

// lines returns a line of the report for each measure: its largest value, and for each threshold
// whether the value was above it.
func (s *sizes) lines() (lines []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	// No sizes are recorded if the run tests etcd instead of flotilla.
	if s.largest[keyspaceSize] == 0 {
		return nil
	}

	for m, row := range thresholds {
		parts := []string{row.name + ": " + mib(s.largest[m])}
		for _, t := range row.list {
			word := "above"
			if s.largest[m] <= t.bytes {
				word = "NOT above"
			}
			parts = append(parts, fmt.Sprintf("%s %s (%s)", word, mib(t.bytes), t.path))
		}
		lines = append(lines, strings.Join(parts, "; "))
	}
	return lines
}

func mib(bytes int64) string {
	if bytes < 1<<20 {
		return fmt.Sprint(bytes>>10, " KiB")
	}
	return fmt.Sprintf("%.1f MiB", float64(bytes)/(1<<20))
}

// checkMemory checks one sample of a node's memory against its limit. Go's memory limit is soft,
// and is exceeded for a moment if the garbage collector gets no processor. So a node may hold one
// and a half times its limit.
func (r *run) checkMemory(n *cluster.Node, u cluster.Usage) {
	// Version is empty for the program under test. A node that still runs an older release is
	// not judged.
	if n.Version() != "" {
		return
	}
	r.sizes.observe(memorySize, int64(u.MemoryMiB*(1<<20)))
	r.board.Count(judgeMemory, 1)
	if u.MemoryMiB > cluster.MemoryMiB*3/2 {
		r.board.Reject(judgeMemory, "node %d holds %.0f MiB with --memory %dMiB", n.ID, u.MemoryMiB, cluster.MemoryMiB)
	}
}
