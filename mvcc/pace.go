package mvcc

import (
	"context"
	"time"

	"flotilla/internal/util/syncutil"
)

const (
	// maxPause bounds the pause before one batch of commands, as long as the machine has room (see
	// pacer). A put may wait for two pauses: that of its own batch, and that of the batch before.
	maxPause = 200 * time.Millisecond
	// minPause is the shortest pause that is worth a timer. Shorter ones add up.
	minPause = time.Millisecond
	// maxHorizon bounds the time over which the pacer spreads the remaining room. lastRoomPart
	// gives the least room that the pacer assumes: Options.FlushBytes/lastRoomPart.
	//
	// If the file hangs, a pacer without these two limits would pause ever longer and never use up
	// the room. With them, the room soon runs out and Apply stops, so that the Raft engine notices
	// and reports the replica as stuck.
	maxHorizon   = 20 * time.Second
	lastRoomPart = 4
	// The log gets one warning for each reportInterval in which the pauses of a keyspace add up to
	// reportedPause.
	reportedPause  = time.Second
	reportInterval = time.Minute
)

// chore is a kind of work on a machine's file. A flush writes the changes from memory to the file.
// A sweep removes compacted versions, and a rewrite copies the file without its garbage. The pacer
// reports its pauses by chore. The constant chores is the number of values.
type chore int32

const (
	choreNone chore = iota
	choreFlush
	choreSweep
	choreRewrite
	chores
)

// busyWith records that the chore c is in progress, until done is called. The caller holds
// m.fileMu.
func (m *Machine) busyWith(c chore) (done func()) {
	m.chore.Store(int32(c))
	return func() { m.chore.Store(int32(choreNone)) }
}

// pacer slows a machine's writes down evenly while its file is busy.
//
// Apply makes its changes in memory, where they are called dirty, until a flush writes them to the
// file. The room is how many more dirty bytes the machine may hold (Machine.room). When there is
// none, Apply must wait for a flush.
//
// A round is a period of work on the file, which ends when a flush frees memory or the file becomes
// idle. The horizon is the time that the round is expected to go on. It is taken to be as long as
// the round has lasted so far, or as recent rounds have lasted, whichever is longer.
//
// The pacer makes the room last until the end of the round. For example, with 10 MB of room and a
// horizon of one second, a batch of 1 MB delays the next batch by 100 ms.
type pacer struct {
	// began and seen are when the current round was first and last seen, or zero between rounds.
	began, seen  time.Time
	recentLength time.Duration // the longest of the last rounds, halved for each round after it
	dirtyBefore  int64         // the bytes of the machine's changes before the last batch
	due          time.Time     // when the next batch may begin

	intervalStart time.Time // the start of the current reportInterval
	// paused adds up the pauses in the current reportInterval, by the chore that they waited for.
	paused   [chores]time.Duration
	reported bool
}

// Pace pauses while changes come faster than they can be written to the file. Without it, Apply
// runs at full speed until the memory for changes is used up, and then stops for seconds. Call it
// before each Apply, from the same goroutine. It is the only method of Machine that reads
// the clock.
//
// Store.Tick normally starts the flushes. If a flush is long overdue, Pace starts it in another
// goroutine. Pace does not wait for a disk that is full.
func (m *Machine) Pace() {
	if !m.fileIsBusy() {
		m.pacer.endRound()
		return
	}
	if m.pacer == nil {
		m.pacer = new(pacer)
	}

	p := m.pacer
	p.planNextBatch(time.Now(), m.view.Load().dirty(), max(m.room(), m.store.options.FlushBytes/lastRoomPart, 1))
	for m.fileIsBusy() {
		step, waits := m.nextPause()
		if !waits {
			return
		}
		m.pause(step)
	}
}

// nextPause reports whether Pace goes on waiting, and returns the length of the next sleep.
func (m *Machine) nextPause() (step time.Duration, waits bool) {
	p := m.pacer
	now := p.seen // planNextBatch or pause has just set it

	// Sleep in short steps, so that the pause ends soon after the flush does. A step is an eighth
	// of the round's age, but between 1 and 25 ms.
	step = max(min(now.Sub(p.began), maxPause)/8, minPause)
	if m.room() <= 0 && m.flushOverdue() {
		return step, true
	}

	// Wait only until the batch is due, or until a flush has freed memory.
	step = min(step, p.due.Sub(now))
	if step < minPause {
		return 0, false
	}
	memoryFreed := m.view.Load().dirty() < p.dirtyBefore
	return step, !memoryFreed
}

// fileIsBusy reports whether a chore is in progress. If none is and the machine's flush is long
// overdue, it tries to start the flush, and reports whether the file is being worked on then.
func (m *Machine) fileIsBusy() bool {
	return chore(m.chore.Load()) != choreNone || (m.flushOverdue() && m.startMaintenance())
}

// endRound records the length of the current round, if there is one. p may be nil.
func (p *pacer) endRound() {
	if p != nil && !p.began.IsZero() {
		p.recentLength = max(p.seen.Sub(p.began), p.recentLength/2)
		p.began = time.Time{}
		p.seen = time.Time{}
	}
}

// planNextBatch sets the time at which the next batch is due. dirty is the size of the machine's
// changes in memory. Its growth since the last call is the size of the last batch.
func (p *pacer) planNextBatch(now time.Time, dirty, room int64) {
	// The round is over if a flush has freed memory, or if no batch has come for long.
	if dirty < p.dirtyBefore || now.Sub(p.seen) > maxHorizon {
		p.endRound()
	}
	if p.began.IsZero() {
		p.began, p.due, p.dirtyBefore = now, now, dirty
	}
	horizon := min(max(now.Sub(p.began), p.recentLength), maxHorizon)
	// The last batch has used a fraction of the room, so the next batch is due that fraction of the
	// horizon after the last one was. The delay from now is at most maxPause.
	share := time.Duration(float64(horizon) * min(float64(dirty-p.dirtyBefore)/float64(room), 1))
	delay := p.due.Add(share).Sub(now)
	p.due = now.Add(min(max(delay, 0), maxPause))
	p.seen = now
	p.dirtyBefore = dirty
}

// pause sleeps for d, and adds that time to the total of the chore that it waits for. It logs a
// warning, at most once per reportInterval, when the pauses of that interval reach reportedPause.
func (m *Machine) pause(d time.Duration) {
	p := m.pacer
	cause := max(chore(m.chore.Load()), choreFlush) // without a chore, a flush is about to begin
	before := time.Now()

	// A committed command must be applied, so nothing cancels this sleep.
	_ = syncutil.Sleep(context.Background(), d)
	p.seen = time.Now()
	if before.Sub(p.intervalStart) > reportInterval {
		p.intervalStart = before
		p.paused = [chores]time.Duration{}
		p.reported = false
	}
	p.paused[cause] += p.seen.Sub(before)
	m.store.paused.Add(int64(p.seen.Sub(before)))
	if !p.reported && p.paused[choreFlush]+p.paused[choreSweep]+p.paused[choreRewrite] >= reportedPause {
		p.reported = true
		waited := func(c chore) time.Duration { return p.paused[c].Round(time.Millisecond) }
		m.store.options.Logger.Warn("a keyspace's writes are slowed down: its file does not keep up", "group", m.group,
			"for_flush", waited(choreFlush), "for_compaction", waited(choreSweep), "for_rewrite", waited(choreRewrite))
	}
}

// Paused returns the time that all machines have spent in Pace.
func (s *Store) Paused() time.Duration { return time.Duration(s.paused.Load()) }
