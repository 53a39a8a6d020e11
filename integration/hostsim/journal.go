package hostsim

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"

	"flotilla/raft/logstore/journal"
	"flotilla/raft/logstore/journal/journaltest"
	"flotilla/raft/wire"
)

// journalBytes is the size of the journal's file, which is used as a ring. It is small, so that the
// ring wraps and fills up often.
const journalBytes = 8 * journal.BlockBytes

// journalled runs the log store's real journal, for one process, on a simulated file.
//
// The real store appends each commit to the journal as one record, and syncs it. Later it
// checkpoints the record: it moves the content into bbolt, and releases the record's space. After a
// crash it scans the journal for the records that were not checkpointed.
//
// The simulation keeps its logs in an in-memory store, and never needs the journal's content.
// journalled only tests the journal alongside. It appends every commit, imitates checkpoints, and
// at a crash powerCut checks that the scan gives back exactly the acknowledged records.
type journalled struct {
	file   journaltest.File
	writer *journal.Writer
	// rng is separate from the run's source, so that a change to the journal does not alter the
	// rest of any run.
	rng *rand.Rand
	// backlog holds the records that are in the journal and not checkpointed yet. backlogSeq is the
	// sequence number of the first of them, and checkpointed is the position in the file at which
	// that record begins.
	backlog      []journalRecord
	backlogSeq   uint64
	checkpointed journal.Cursor
	freeBuffers  [][]byte // buffers of released records
	// uncertain is the content of the record whose sync has failed, or nil. kept is true if that
	// whole record reaches the disk nevertheless.
	uncertain []byte
	kept      bool
}

// journalRecord is the content of a record, and the position in the file after it.
type journalRecord struct {
	data  []byte
	after journal.Cursor
}

// newJournalled returns an empty journal for a disk that has made the given number of commits. A
// record's sequence number is the number of its commit.
func newJournalled(seed, commits uint64) (j *journalled, err error) {
	j = &journalled{rng: rand.New(rand.NewPCG(seed, commits)), backlogSeq: commits + 1}
	j.writer, err = journal.Create(&j.file, 1, journalBytes)
	return j, err
}

// encode returns the content of a record for batch. It reuses a free buffer if there is one.
func (j *journalled) encode(batch []wire.LogUpdate) (data []byte) {
	if n := len(j.freeBuffers) - 1; n >= 0 {
		data = j.freeBuffers[n][:0]
		j.freeBuffers = j.freeBuffers[:n]
	}
	for i := range batch {
		u := &batch[i]
		data = wire.AppendHardState(wire.AppendUint(data, uint64(u.Group)), u.HardState)
		for k := range u.Entries {
			data = wire.AppendEntry(data, &u.Entries[k])
		}
	}
	return data
}

// commit appends batch to the journal. One time in three, it first checkpoints a random part of the
// backlog. If the journal is full, it checkpoints the whole backlog, and the batch uses up a
// sequence number without being written. The real store bypasses a full journal in the same way.
func (j *journalled) commit(batch []wire.LogUpdate) error {
	if j.rng.IntN(3) == 0 {
		j.checkpoint(j.rng.IntN(len(j.backlog) + 1))
	}
	data := j.encode(batch)
	after, err := j.writer.Append(j.backlogSeq+uint64(len(j.backlog)), data)
	if errors.Is(err, journal.ErrFull) {
		j.checkpoint(len(j.backlog))
		j.backlogSeq++
		return nil
	}
	j.backlog = append(j.backlog, journalRecord{data, after})
	return err
}

// checkpoint releases the oldest n records of the backlog, as if bbolt had stored them.
func (j *journalled) checkpoint(n int) {
	for _, r := range j.backlog[:n] {
		j.checkpointed = r.after
		j.freeBuffers = append(j.freeBuffers, r.data)
	}
	j.backlog = append(j.backlog[:0], j.backlog[n:]...)
	j.backlogSeq = j.backlogSeq + uint64(n)
	j.writer.Release(j.backlogSeq)
}

// interrupt writes a record whose sync fails. kept says whether all of it is to reach the disk at
// the power cut. Calls after the first do nothing.
func (j *journalled) interrupt(data []byte, kept bool) {
	if j.file.SyncErr == nil {
		j.file.SyncErr, j.uncertain, j.kept = errIO, data, kept
		_, _ = j.writer.Append(j.backlogSeq+uint64(len(j.backlog)), data) // fails as planned
	}
}

// tearWrite simulates a loss of power during a write, and returns the file as it is on the disk
// afterwards. Unless the record is to be kept, it is torn: only some of its bytes reach the disk.
func (j *journalled) tearWrite() []byte {
	// Begin to write a record of junk, unless a failed write is pending already.
	const kept = false
	junk := bytes.Repeat([]byte{0xa5}, j.rng.IntN(2*journal.BlockBytes))
	j.interrupt(junk, kept)

	// One unsynced sector is certain to be torn, and each other one with a chance of one in four.
	torn := j.rng.IntN(max(1, j.file.Unsynced()))
	survivingBytes := func(sector int) int {
		if j.kept || (sector != torn && j.rng.IntN(4) > 0) {
			return journal.SectorBytes
		}
		// A torn sector keeps nothing, or less than its first half.
		return j.rng.IntN(2) * j.rng.IntN(journal.SectorBytes/2)
	}
	return j.file.Cut(survivingBytes)
}

// powerCut cuts the power during a write. It then checks that a scan of the journal yields every
// acknowledged record, and no torn one.
func (j *journalled) powerCut() error {
	image := j.tearWrite()
	records, err := journal.Image{ID: 1, Bytes: image}.Scan(j.checkpointed, j.backlogSeq)
	if err != nil {
		return fmt.Errorf("a power cut is taken for damage: %w", err)
	}

	// The record whose sync failed may survive too, if all of it reached the disk.
	want := j.backlog
	if j.kept && len(records) > len(want) {
		want = append(want, journalRecord{data: j.uncertain})
	}
	if len(records) != len(want) {
		return fmt.Errorf("%d records from %d on survive, want %d", len(records), j.backlogSeq, len(want))
	}

	for i, r := range records {
		data, err := r.Read(bytes.NewReader(image), 0, int64(r.Len))
		if err != nil || !bytes.Equal(data, want[i].data) {
			return errors.Join(fmt.Errorf("record %d differs from what was written", r.Seq), err)
		}
	}
	return nil
}
