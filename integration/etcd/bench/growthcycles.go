package main

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"

	"flotilla/integration/etcd/rig"

	"github.com/prometheus/procfs"
)

// flushCycles measures how many bytes each node writes to disk per put. It has an element for
// each node.
//
// A keyspace gathers its changes in memory for many seconds, and then flushes them to its file. A
// count between two arbitrary moments would be off by a part of a flush. So flushCycles counts over
// whole cycles, each from the end of one flush to the end of the next.
//
// The caller polls with observe, which recognizes the end of a flush by a change of the file's
// headers. If the server is etcd, every poll counts as the end of a flush.
type flushCycles []nodeCycles

// nodeCycles is what flushCycles knows of one node.
type nodeCycles struct {
	headers     []byte   // the headers of the keyspace's file; nil before the first poll
	ends        int      // the number of flushes that have ended
	first, last flushEnd // the earliest and the latest of those ends
	mostPuts    int64    // the highest number of puts in one cycle
}

// minCycles is the minimum number of whole cycles to measure. The puts that arrive during a flush
// are written by the next one. So the flush at the end of a single cycle may write many more puts
// than were made in that cycle, and only several cycles even that out.
const minCycles = 3

// flushEnd holds two totals from the moment when a flush ended: the number of keys that the load
// had put, and the bytes that the node had written.
type flushEnd struct{ keys, bytes int64 }

// observe records the flushes that have ended since the last call. g is the cluster that is being
// filled with keys.
func (cycles flushCycles) observe(g *growingCluster) error {
	for i, m := range g.Members {
		c := &cycles[i]
		if g.Server == rig.Flotilla {
			now, err := treeHeaders(m)
			if err != nil {
				return err
			}
			if !c.headersChanged(now) {
				continue
			}
		}

		proc, err := procfs.NewProc(m.Pid())
		if err != nil {
			return err
		}

		io, err := proc.IO()
		if err != nil {
			return err
		}

		// Cancelled writes are those to files that were deleted before they reached the disk.
		c.add(flushEnd{keys: g.keys.Load(), bytes: int64(io.WriteBytes) - io.CancelledWriteBytes})
	}
	return nil
}

// headersChanged remembers the file's present headers, and reports whether they differ from those
// of the previous poll. They do if a flush has ended since then.
func (c *nodeCycles) headersChanged(now []byte) bool {
	before := c.headers
	c.headers = now
	return before != nil && !bytes.Equal(before, now)
}

// add records the end of a flush.
func (c *nodeCycles) add(end flushEnd) {
	c.ends++
	if c.ends == 1 {
		c.first, c.last = end, end
	}
	c.mostPuts = max(c.mostPuts, end.keys-c.last.keys)
	c.last = end
}

// treeHeaders returns the headers of the file of a node's only keyspace, which each flush changes.
// The result is empty before the first flush.
func treeHeaders(m *rig.Member) ([]byte, error) {
	paths, err := filepath.Glob(filepath.Join(m.Data, "*", "*.tree"))
	if len(paths) == 0 {
		return []byte{}, err
	}
	f, err := os.Open(paths[0])
	if err != nil {
		return nil, err
	}
	defer f.Close()
	// The file begins with two headers of 4 KiB each. Read both, because a flush rewrites only one.
	headers := make([]byte, 8<<10)
	_, err = f.ReadAt(headers, 0)
	return headers, err
}

// enough reports whether every node has completed minCycles cycles.
func (cycles flushCycles) enough() bool {
	for _, c := range cycles {
		// n cycles lie between n+1 ends of flushes. The cycles must also have had puts.
		if c.ends <= minCycles || c.last.keys == c.first.keys {
			return false
		}
	}
	return true
}

// bytesPerPut returns the bytes that a node has written for each put, as the mean over the nodes.
func (cycles flushCycles) bytesPerPut() (mean float64, err error) {
	for _, c := range cycles {
		if c.last.bytes == c.first.bytes {
			return 0, errors.New("the kernel counted no writes: -dir must be on a disk")
		}
		mean += float64(c.last.bytes-c.first.bytes) / float64(c.last.keys-c.first.keys) / float64(len(cycles))
	}
	return mean, nil
}
