// Package filesize estimates the size of the file that package mvcc builds from the state of a
// keyspace. The length of the state is a poor guide: the state has each key once, while the file
// has a long key four times or more. A test of mvcc compares the estimates with real files.
package filesize

import (
	"bufio"
	"cmp"
	"io"
	"sync"

	"flotilla/internal/replica/guard"
	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/state"
)

const (
	// Entry is about the bytes that an entry of any table takes, beside the tenant's key and value.
	Entry = 36
	// Leaf is the usual size of a node of the file's B-tree. Changing one entry writes about that
	// many bytes.
	Leaf = 3 << 10
	// maxHistoryKey is the longest key that the file's history table stores in full.
	maxHistoryKey = 128
	// pipeBufferBytes is buffered at each end of the pipe, so that writing and measuring go on at
	// the same time.
	pipeBufferBytes = 256 << 10
)

// OfState estimates the size of the file for the state that write writes, and returns the error of
// write. If the state is not valid, OfState counts its valid beginning, and leaves the error to
// whoever restores it.
func OfState(write func(io.Writer) error) (file int64, err error) {
	from, to := io.Pipe()
	defer to.Close() // in case write panics
	var fault error
	var reading sync.WaitGroup
	reading.Go(func() {
		fault = guard.Catch(func() error {
			file = measure(bufio.NewReaderSize(from, pipeBufferBytes))
			return nil
		})
		_, _ = io.Copy(io.Discard, from) // drain, so that no write fails or blocks
	})
	buffered := bufio.NewWriterSize(to, pipeBufferBytes)
	err = write(buffered)
	to.CloseWithError(buffered.Flush())
	reading.Wait()
	return file, cmp.Or(err, fault)
}

func measure(from io.Reader) (file int64) {
	r, err := state.NewReader(from)
	if err != nil {
		return 0
	}

	compacted := r.Head().Compacted
	_ = r.Each(func(state.Lease) error {
		file += Entry
		return nil
	}, func(c state.Record) error {
		kv, err := mvccwire.ReadKeyValue(c.KV)
		file += int64(len(c.KV)) + Entry
		switch {
		case kv.Version != 1 && c.Revision > compacted:
			// This record replaces an earlier version of its key.
			file += OfHistory(kv.Key)
		case kv.Lease != 0:
			file += 2 * OfKey(kv.Key)
		default:
			file += OfKey(kv.Key)
		}
		return err
	})
	return file
}

// OfKey estimates the bytes of a B-tree entry under key, with its share of the branch nodes. The
// longer the keys, the fewer fit in a node, and the more of them are repeated in branches. A branch
// has at least two entries, so all levels of branches together have at most two entries for
// each leaf.
func OfKey(key []byte) int64 {
	entry := int64(len(key)) + Entry
	perLeaf := max(Leaf/entry, 1)
	perBranch := max(perLeaf, 2)
	return entry + entry*perBranch/(perLeaf*(perBranch-1))
}

// OfHistory returns the space of a replaced version of key.
func OfHistory(key []byte) int64 {
	if len(key) > maxHistoryKey {
		return 2 * Entry
	}
	return OfKey(key)
}
