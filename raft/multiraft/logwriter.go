package multiraft

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"flotilla/internal/sys/crashpoint"
	"flotilla/internal/util/syncutil"
	"flotilla/raft"
	"flotilla/raft/wire"
)

// This file writes the Raft logs of all groups (see logWriter). A worker steps the cores of many
// groups, and one pass through its loop is a turn. In a turn, each core may produce an update,
// which has the entries and the state that it wants on disk. The worker submits all updates of the
// turn together. After the write it gets back a notice for each update, with a token that tells the
// core which update has become durable. It is also told how many of its turns are done.
//
// The store keeps a reserve of disk space. When the disk is full, a few urgent updates, such as
// votes and those of group 0, are written from that reserve, and the others wait (fulldisk.go).

// logBatch is one disk commit: updates from any groups and workers, in the order they were
// submitted.
type logBatch struct {
	updates []wire.LogUpdate
	notices []durableNotice // one for each update
	turns   []logTurn
}

// logTurn describes the part of a batch that worker w has submitted in one turn. The turns divide
// the batch's updates in order: the first turn has the first updates, and so on.
type logTurn struct {
	w                       *worker
	updates, entries, bytes int
	// merged counts further turns of w that were merged into this one. That happens only on a full
	// disk, where a turn becomes empty if its updates are written from the reserve or discarded.
	// mergeEmptyTurns joins such turns into one. The count remains, because w must still be told
	// that each of them is done.
	merged int
}

// add appends the update of rd, which g's core has produced, and the notice for it.
func (b *logBatch) add(g *group, rd *raft.Ready) {
	b.updates = append(b.updates, rd.Update)
	b.notices = append(b.notices, durableNotice{w: g.w, g: g, token: rd.Token})
}

// move takes the first n turns out of from, with their updates and notices, and appends them to b.
func (b *logBatch) move(from *logBatch, n int) {
	updates := 0
	for _, t := range from.turns[:n] {
		updates += t.updates
	}
	b.updates = append(b.updates, from.updates[:updates]...)
	b.notices = append(b.notices, from.notices[:updates]...)
	b.turns = append(b.turns, from.turns[:n]...)
	from.updates = slices.Delete(from.updates, 0, updates)
	from.notices = slices.Delete(from.notices, 0, updates)
	from.turns = slices.Delete(from.turns, 0, n)
}

func (b *logBatch) reset() {
	clear(b.updates)
	clear(b.notices)
	clear(b.turns)
	b.updates = b.updates[:0]
	b.notices = b.notices[:0]
	b.turns = b.turns[:0]
}

// logWriter is the goroutine that writes the log of all groups.
//
// A sync costs about the same for one update as for a thousand, so the groups share it. When the
// writer is idle, it commits immediately. Whatever the workers submit during a commit goes into the
// next one together. It never waits to fill a batch, so a lone write pays for one sync and no
// timer. An update goes this way:
//
//	worker.persist -> submit -> queue -> take -> writing -> LogStore.Commit
//	  -> deliver -> inbox -> Core.Persisted
//
// Invariants:
//
//   - The updates of one group are written in the order in which they were submitted. Only on a
//     full disk do some groups overtake others (fulldisk.go).
//   - A worker learns that an update is durable only after Commit has returned nil for it. The
//     cores hold their votes and acknowledgements back until then.
//   - After wire.ErrNoSpace nothing was written, so the updates stay and are retried. After any
//     other error nobody knows what the disk holds, so the engine halts and nothing is
//     written again.
type logWriter struct {
	e *Engine

	// mu guards the queue. Workers append to the queue, and then signal wake. The lock is never
	// held during a write.
	mu struct {
		sync.Mutex
		queue logBatch
	}
	wake chan struct{} // capacity 1
	// bytes is the size of the entries that were submitted and are not durable yet. backlogTooLarge
	// compares it with a limit.
	bytes atomic.Int64

	// The commit in progress, owned by the writer's goroutine.
	writing    logBatch
	began      time.Time
	more       bool       // take has left turns in the queue, because of maxCommitBytes
	deliveries []delivery // what to send to each worker after the commit, by worker number

	// These fields show how long the store is taking. The writer sets them, and anyone may read
	// them. The start of a commit is recorded twice. since is by the clock, because Engine.Busy
	// needs that precision to detect a commit that is a little late. storeCallTick is in ticks,
	// which do not jump when the clock is set, and is used to detect a hang.
	//
	// since is when the commit in progress began, in nanoseconds of Config.Now, or 0 for none.
	since         atomic.Int64
	inStoreCall   atomic.Bool  // a call of the store is in progress
	storeCallTick atomic.Int64 // Engine.ticks at the start of that call

	// These fields decide who may still write when the disk is full.
	reserveExhausted atomic.Bool // the store has no space even for group 0; set by the writer
	// closing lets a group that is being closed, before its deletion, use the store's reserve. It
	// maps the wire.GroupID to the tick at which that permission ends. CloseGroup fills it.
	closing sync.Map
}

// delivery is what one worker is sent after a commit.
type delivery struct {
	notices []durableNotice
	turns   int
}

func newLogWriter(e *Engine) *logWriter {
	return &logWriter{
		e:          e,
		wake:       make(chan struct{}, 1),
		deliveries: make([]delivery, e.cfg.Workers),
	}
}

func (l *logWriter) notify() { syncutil.Notify(l.wake) }

// submit queues the updates in b as one turn of w, and empties b.
func (l *logWriter) submit(w *worker, b *logBatch) {
	turn := logTurn{w: w, updates: len(b.updates)}
	for i := range b.updates {
		turn.entries += len(b.updates[i].Entries)
		for n := range b.updates[i].Entries {
			turn.bytes += b.updates[i].Entries[n].Size()
		}
	}
	b.turns = append(b.turns, turn)
	l.bytes.Add(int64(turn.bytes))
	l.mu.Lock()
	l.mu.queue.move(b, 1)
	l.mu.Unlock()
	l.notify()
}

// loop makes a commit whenever it is woken, until done is closed. It finishes a commit that it
// has begun.
func (l *logWriter) loop(done <-chan struct{}) {
	for {
		select {
		case <-done:
			return
		case <-l.wake:
			l.commit()
		}
	}
}

// commit writes what is queued in one disk commit and notifies the workers. If the disk has no
// space, it keeps the batch and retries when it is next woken, at the latest with the next tick.
func (l *logWriter) commit() {
	if l.begin() {
		l.finish()
	}
}

// begin fills l.writing from the queue. It returns false if there is nothing to write, or if the
// log has halted, which means that it has failed permanently.
func (l *logWriter) begin() bool {
	l.more = l.take()
	l.began = l.e.cfg.Now()
	return len(l.writing.turns) > 0 && !l.e.halted.Load()
}

// finish writes the batch and reports the outcome to the workers.
func (l *logWriter) finish() {
	l.since.Store(l.began.UnixNano())
	err := l.write(l.writing.updates)
	l.since.Store(0)
	// An update with ResetTo restarts a group's log at a snapshot that is being installed. Crash
	// tests can stop the process just after such a write.
	if slices.ContainsFunc(l.writing.updates, func(u wire.LogUpdate) bool { return u.ResetTo != 0 }) {
		crashpoint.Here(crashpoint.InstallMoved)
	}
	if errors.Is(err, wire.ErrNoSpace) {
		// Nothing was written. Write the few updates that may use the store's reserve of space, and
		// keep the rest for a retry.
		l.e.markDiskFull(err)
		err = l.commitFromReserve()
	} else if err == nil {
		l.reportDurable()
	}
	if err != nil {
		l.e.halt(fmt.Errorf("commit %d log updates: %w", len(l.writing.updates), err))
	}
}

// reportDurable tells the workers that l.writing is durable, and empties it. It also records how
// long the commit took, for the statistics and for the estimate of the usual time of a commit.
func (l *logWriter) reportDurable() {
	l.e.clearDiskFull()
	took := l.e.cfg.Now().Sub(l.began)
	l.e.stats.commit(l.writing.turns, took)
	l.e.foreground.recordCommitTime(took)

	for _, t := range l.writing.turns {
		l.deliveries[t.w.number].turns += 1 + t.merged
		l.bytes.Add(int64(-t.bytes))
	}
	l.deliver(l.writing.notices)
	l.writing.reset()
	if l.more {
		l.notify()
	}
}

// backlogTooLarge reports whether so many bytes are waiting for the disk that appends from leaders
// must be dropped. Each leader limits what it has in flight, but with many groups and a hung or
// full disk the sum would exhaust memory.
func (l *logWriter) backlogTooLarge() bool { return l.bytes.Load() > int64(l.e.cfg.NodeBytes) }

// take moves turns from the queue to l.writing, and reports whether some are left in the queue. It
// stops before the batch would exceed maxCommitBytes, except that an empty batch takes one turn of
// any size. l.writing may still have turns that could not be written for lack of space.
func (l *logWriter) take() (more bool) {
	size := 0
	for _, t := range l.writing.turns {
		size += t.bytes
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	n := 0
	for _, t := range l.mu.queue.turns {
		size += t.bytes
		if size > maxCommitBytes && len(l.writing.turns)+n > 0 {
			more = true
			break
		}
		n++
	}
	l.writing.move(&l.mu.queue, n)
	return more
}

// write commits updates to the log store. It turns a panic of the store into an error, because
// after either nobody knows what the disk holds.
func (l *logWriter) write(updates []wire.LogUpdate) (err error) {
	defer func() {
		if r := recover(); r != nil {
			err = fmt.Errorf("panic in the log store: %v", r)
		}
	}()
	if len(updates) == 0 { // the turns are empty: commitFromReserve has taken their updates
		return nil
	}
	l.storeCallTick.Store(l.e.ticks.Load())
	l.inStoreCall.Store(true)
	defer l.inStoreCall.Store(false)
	return l.e.cfg.Log.Commit(updates)
}

// deliver sends each worker one message, with its notices and with the number of its turns that are
// done. The caller has put that number into l.deliveries.
func (l *logWriter) deliver(notices []durableNotice) {
	for _, notice := range notices {
		d := &l.deliveries[notice.w.number]
		d.notices = append(d.notices, notice)
	}
	for n := range l.deliveries {
		d := &l.deliveries[n]
		if len(d.notices) == 0 && d.turns == 0 {
			continue
		}
		l.e.workers[n].inbox.persisted(d.notices, d.turns)
		clear(d.notices)
		d.notices, d.turns = d.notices[:0], 0
	}
}
