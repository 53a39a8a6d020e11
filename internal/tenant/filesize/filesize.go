// Package filesize estimates the file that package mvcc builds from the state of a keyspace. The
// length of a state says little about that, because it has each key once, and the file has a long
// one four times or more. A test of mvcc compares the estimates with real files.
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
	// Leaf is the usual size of a node of the file. A change of one entry writes about that.
	Leaf = 3 << 10
	// maxHistoryKey is the longest key that the history spells out.
	maxHistoryKey = 128
	// pipeBufferBytes is buffered at each end of the pipe, so that writing and measuring go on at
	// the same time.
	pipeBufferBytes = 256 << 10
)

// OfState returns the bytes of the file for the state that write writes, and the error of write. Of
// a state that is not valid it counts the beginning, and leaves validation to whoever restores it.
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
		_, _ = io.Copy(io.Discard, from) // so no write fails or blocks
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
		case kv.Version != 1 && c.Revision > compacted: // an earlier record has its key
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

// OfKey returns the space of an entry under key. The longer the keys, the fewer fit in a node, and
// the more of them are in branches too. A branch has at least two entries, so those of all levels
// have no more than two for each leaf.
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
