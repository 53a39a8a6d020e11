package feed

import (
	"context"
	"sync"

	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// A group with several readers keeps its latest batches, for those that are a little behind the
// others. These bound them. The newest batch is kept whatever its size.
const (
	maxKeptBatches = 256
	maxKeptBytes   = 1 << 20
)

// Batch is a run of committed entries. Readers share it, so it is immutable.
type Batch struct {
	// Changes has the commands of each entry that has any.
	Changes [][]multiraft.Command
	// End is the cursor of the last entry, which may have no commands.
	End Cursor
	// Source is the node whose replica had the entries.
	Source wire.NodeID

	bytes int
}

// NewBatch unpacks entries, which follow the cursor after and come from the node source.
func NewBatch(after Cursor, entries []wire.Entry, source wire.NodeID) (*Batch, error) {
	b := &Batch{End: after, Source: source}
	for i := range entries {
		e := &entries[i]
		if e.Index != b.End.Index+1 {
			return nil, &wire.Error{
				Code:   wire.CodeInternal,
				Group:  after.Group,
				Detail: "the entries from node " + source.String() + " have a gap",
			}
		}
		commands, err := multiraft.AppendCommands(nil, e)
		if err != nil {
			return nil, &wire.Error{Code: wire.CodeInternal, Group: after.Group, Cause: err}
		}
		if len(commands) > 0 {
			b.Changes = append(b.Changes, commands)
		}
		b.End.Index, b.End.Term = e.Index, e.Term
		b.bytes += e.Size()
	}
	return b, nil
}

// sharedReads lets the readers of a group that stand at the same cursor share one read. So a
// thousand readers that keep up cost one wait and one read of the log, or one call to another node.
//
// The first reader at a cursor does the read in its own goroutine, and publishes the result before
// its consumer sees it. So no reader ever waits for another's consumer.
type sharedReads struct {
	mu       sync.Mutex
	readers  int
	byCursor map[Cursor]*sharedRead // the reads under way, and those in kept
	// kept are the latest reads that have succeeded, oldest first. keptBytes is their size.
	kept      []*sharedRead
	keptBytes int
	ended     uint64 // counts the reads that have ended
}

// sharedRead is the read of the batch after one cursor.
type sharedRead struct {
	after Cursor
	done  chan struct{}
	// The rest is set before done is closed. If batch and err are both nil, the reader that did the
	// read has given up.
	batch  *Batch
	err    error
	number uint64 // the value of sharedReads.ended that counts this read; 0 until then
}

// Next moves r's hold on the log to the cursor after, and returns the batch that follows it. It
// calls read for that, unless another reader's call gives the batch. read must return once ctx has
// ended. If ctx ends while Next waits for another reader, the error is the cause of that.
func (r *Reader) Next(ctx context.Context, after Cursor, read func() (*Batch, error)) (*Batch, error) {
	r.neededAfter.Store(uint64(after.Index))
	reads := &r.group.reads
	for {
		shared, isNew := reads.join(after, r.openedAt)
		if isNew {
			return reads.run(ctx, shared, read)
		}
		select {
		case <-shared.done:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
		if shared.batch != nil || shared.err != nil {
			return shared.batch, shared.err
		}
	}
}

// join returns the read for a cursor. If isNew is true, the caller must run it.
//
// A reader gets no batch that was read before it was opened, because a recovery may since have
// given up those entries.
func (s *sharedReads) join(after Cursor, openedAt uint64) (_ *sharedRead, isNew bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	shared := s.byCursor[after]
	if shared != nil && (shared.number == 0 || shared.number > openedAt) {
		return shared, false
	}
	shared = &sharedRead{after: after, done: make(chan struct{})}
	if s.byCursor == nil {
		s.byCursor = map[Cursor]*sharedRead{}
	}
	s.byCursor[after] = shared
	return shared, true
}

// run does a read, and passes its result to the readers that have joined it.
func (s *sharedReads) run(ctx context.Context, shared *sharedRead, read func() (*Batch, error)) (*Batch, error) {
	defer s.finish(shared)
	batch, err := read()
	// The end of this reader's context is no failure of the others. One of them takes over.
	if err == nil || ctx.Err() == nil {
		shared.batch, shared.err = batch, err
	}
	return batch, err
}

func (s *sharedReads) finish(shared *sharedRead) {
	defer close(shared.done)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ended++
	shared.number = s.ended
	if shared.batch == nil || s.readers == 1 {
		delete(s.byCursor, shared.after)
		return
	}
	s.kept = append(s.kept, shared)
	s.keptBytes += shared.batch.bytes
	for len(s.kept) > maxKeptBatches || (len(s.kept) > 1 && s.keptBytes > maxKeptBytes) {
		s.dropOldest()
	}
}

// dropOldest drops the first of s.kept. The caller holds s.mu.
func (s *sharedReads) dropOldest() {
	oldest := s.kept[0]
	s.kept[0], s.kept = nil, s.kept[1:]
	s.keptBytes -= oldest.batch.bytes
	if s.byCursor[oldest.after] == oldest { // a newer reader may have read it again
		delete(s.byCursor, oldest.after)
	}
}

// addReader counts a new reader, and returns how many reads have ended.
func (s *sharedReads) addReader() (ended uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.readers++
	return s.ended
}

func (s *sharedReads) removeReader() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.readers--
	for s.readers <= 1 && len(s.kept) > 0 {
		s.dropOldest()
	}
}
