// Package filesize estimates the size of the file that package mvcc builds from the state of a
// keyspace. A state is the stream of leases and records that a snapshot consists of, and a record
// is one change of a key. The length of a state is a poor guide: the state has a record's key once,
// while the file may have a long key four times or more.
//
// The file is made of B-trees, called tables. These matter for its size:
//   - the records, each with its key and value;
//   - the index, which leads from each key to its record;
//   - the history, which leads from a key to its replaced versions;
//   - the leases, and the keys that are attached to each lease.
//
// All sizes are in bytes. A test of mvcc compares the estimates with real files.
package filesize

import (
	"bufio"
	"cmp"
	"io"
	"sync"

	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
	"flotilla/internal/util/guard"
)

const (
	// Entry is the approximate overhead of one entry in any table: the bytes that it takes in
	// addition to the tenant's key and value.
	Entry = 36
	// Leaf is the usual size of a node of the file's B-tree. Changing one entry writes about that
	// many bytes.
	Leaf = 3 << 10
	// maxHistoryKey is the length of the longest key that the history table stores in full. It
	// stores a hash of a longer key.
	maxHistoryKey = 128
	// pipeBufferBytes is the size of the buffer at each end of the pipe in OfState. The buffers let
	// writing and measuring go on at the same time.
	pipeBufferBytes = 256 << 10
)

// OfState calls write, which must write a state, and estimates the size of the file for that state.
// It returns the error of write. The state is not stored, but piped to a goroutine that measures
// it. If the state is not valid, OfState counts its valid beginning, and leaves it to the restore
// to report the error.
func OfState(write func(io.Writer) error) (fileBytes int64, err error) {
	from, to := io.Pipe()
	defer to.Close() // in case write panics
	var panicked error
	var reading sync.WaitGroup
	reading.Go(func() {
		panicked = guard.Catch(func() error {
			fileBytes = measure(bufio.NewReaderSize(from, pipeBufferBytes))
			return nil
		})
		_, _ = io.Copy(io.Discard, from) // drain, so that no write fails or blocks
	})
	buffered := bufio.NewWriterSize(to, pipeBufferBytes)
	err = write(buffered)
	to.CloseWithError(buffered.Flush())
	reading.Wait()
	return fileBytes, cmp.Or(err, panicked)
}

// measure reads a state, and adds up the space that its leases and records take in the file. A
// record is one change of a key.
func measure(from io.Reader) (fileBytes int64) {
	r, err := state.NewReader(from)
	if err != nil {
		return 0
	}

	compacted := r.Head().Compacted
	_ = r.Each(func(state.Lease) error {
		fileBytes += Entry
		return nil
	}, func(record state.Record) error {
		kv, err := mvccwire.ReadKeyValue(record.KV)
		// Each record is stored once. The switch adds the entries that refer to it by its key.
		fileBytes += int64(len(record.KV)) + Entry
		switch {
		case kv.Version != 1 && record.Revision > compacted:
			// The record replaces an earlier version of its key, because only a key's first record
			// has Version 1. The key's entry in the index was counted with the first record, so
			// only an entry in the history is added. Up to the compact revision, only the last
			// record of each key is left. Such a record counts as the key's first, whatever its
			// Version.
			fileBytes += OfHistory(kv.Key)
		case kv.Lease != 0:
			// The first record of a key with a lease: one entry in the index, and one among the
			// keys of the lease.
			fileBytes += 2 * OfKey(kv.Key)
		default:
			// The first record of a key: one entry in the index.
			fileBytes += OfKey(kv.Key)
		}
		return err
	})
	return fileBytes
}

// OfKey estimates the bytes of a B-tree entry under key, including its share of the branch nodes,
// the inner nodes of the tree. The longer the keys, the fewer fit in a node, and the more of them
// are repeated in branches.
func OfKey(key []byte) int64 {
	entry := int64(len(key)) + Entry
	perLeaf := max(Leaf/entry, 1)
	// A branch has at least two entries, however long they are.
	perBranch := max(perLeaf, 2)
	// Each leaf has one entry in a branch, and perLeaf keys share the cost of that entry. Each
	// higher level has 1/perBranch as many entries, so all levels together cost
	// perBranch/(perBranch-1) times as much as the lowest. For example, with entries of 1 KiB,
	// three fit in a node, and the branches add 512 bytes for each key.
	inBranches := entry * perBranch / (perLeaf * (perBranch - 1))
	return entry + inBranches
}

// OfHistory estimates the bytes that the history table takes for one replaced version of key.
func OfHistory(key []byte) int64 {
	if len(key) > maxHistoryKey {
		// The entry's overhead, and about as much again for the hash that stands for the key.
		return 2 * Entry
	}
	return OfKey(key)
}
