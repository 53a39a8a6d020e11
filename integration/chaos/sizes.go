package main

import (
	"fmt"
	"strings"
	"sync"

	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/disk"
)

// measure is a kind of size that a run tracks. The report shows the largest value of each, so that
// a reader sees which of flotilla's code paths for large data the run has reached.
type measure int

const (
	keyspaceSize measure = iota
	fileSize
	revisionSize
	manyKeysSize
	snapshotSize
	logSize
	baseSize
	memorySize
	measures
)

const nodeMemory = cluster.MemoryMiB << 20

// threshold is a size above which flotilla takes another code path, given the flags that the nodes
// have here. path describes that code path.
type threshold struct {
	bytes int64
	path  string
}

// thresholds has the name and the thresholds of each measure. The numbers mirror constants of the
// packages that the comments name.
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

// sizes has the largest that the run has seen of each measure, in bytes.
type sizes struct {
	mu      sync.Mutex
	largest [measures]int64
}

func (s *sizes) observe(m measure, bytes int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.largest[m] = max(s.largest[m], bytes)
}

func (s *sizes) observeFiles(d *disk.Disk) {
	s.observe(fileSize, d.Largest(disk.Keyspace))
	s.observe(snapshotSize, d.Largest(disk.Snapshot))
	s.observe(logSize, d.Largest(disk.Log))
}

// lines gives each size with the thresholds that it has passed, and those that it has not.
func (s *sizes) lines() (lines []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.largest[keyspaceSize] == 0 { // This is the case when the subject is etcd.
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

// judgeMemory judges one sample of a node's memory. Go's limit is soft, and a garbage collector
// that gets no processor exceeds it for a moment, so a node may hold one and a half times
// its limit.
func (r *run) judgeMemory(n *cluster.Node, u cluster.Usage) {
	// A node that still runs a released version is not judged.
	if n.Version() != "" {
		return
	}
	r.sizes.observe(memorySize, int64(u.MemoryMiB*(1<<20)))
	r.board.Count(judgeMemory, 1)
	if u.MemoryMiB > cluster.MemoryMiB*3/2 {
		r.board.Reject(judgeMemory, "node %d holds %.0f MiB with --memory %dMiB", n.ID, u.MemoryMiB, cluster.MemoryMiB)
	}
}
