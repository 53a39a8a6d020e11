package main

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"

	"flotilla/integration/etcd/rig"

	"github.com/prometheus/procfs"
)

// flushCycles counts what each node writes from the end of one flush to the end of a later one. A
// keyspace gathers its changes for many seconds, so a count between any other two moments would be
// off by a part of a flush. For etcd every moment will do.
type flushCycles []struct {
	headers     []byte // of the keyspace's file; nil before the first poll
	first, last flushEnd
	ends        int
	longest     int64 // the most puts between two flushes
}

// minCycles is needed because puts go on during a flush. So a single cycle may write many more puts
// than were made during it.
const minCycles = 3

type flushEnd struct{ keys, bytes int64 }

// observe records the flushes that have ended since the last call.
func (cycles flushCycles) observe(g *growing) error {
	for i, m := range g.Members {
		c := &cycles[i]
		if g.Server == rig.Flotilla {
			now, err := treeHeaders(m)
			if err != nil {
				return err
			}
			before := c.headers
			c.headers = now
			if before == nil || bytes.Equal(before, now) {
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

		end := flushEnd{g.keys.Load(), int64(io.WriteBytes) - io.CancelledWriteBytes}
		c.ends++
		if c.ends == 1 {
			c.first, c.last = end, end
		}
		c.last, c.longest = end, max(c.longest, end.keys-c.last.keys)
	}
	return nil
}

// treeHeaders returns the part of a node's only keyspace that each commit changes. It is empty
// before the first.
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
	headers := make([]byte, 8<<10)
	_, err = f.ReadAt(headers, 0)
	return headers, err
}

func (cycles flushCycles) enough() bool {
	for _, c := range cycles {
		if c.ends <= minCycles || c.last.keys == c.first.keys {
			return false
		}
	}
	return true
}

// bytesPerPut is the mean over the nodes.
func (cycles flushCycles) bytesPerPut() (mean float64, err error) {
	for _, c := range cycles {
		if c.last.bytes == c.first.bytes {
			return 0, errors.New("the kernel counted no writes: -dir must be on a disk")
		}
		mean += float64(c.last.bytes-c.first.bytes) / float64(c.last.keys-c.first.keys) / float64(len(cycles))
	}
	return mean, nil
}
