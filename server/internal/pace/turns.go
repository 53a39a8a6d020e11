package pace

import (
	"flotilla/internal/util/fair"
	"flotilla/internal/util/syncutil"
)

// turns decides which line pays next, so that all lines that wait get equal bytes. With equal
// numbers of writes, a flood of large objects would leave a line of heartbeats almost nothing.
//
// It is self-clocked fair queueing: each line is due at some count of bytes, and the one that is
// due first has the turn. But a round of very many lines takes longer than a lease lasts. So the
// first write of an urgent line goes ahead. Such writes get at most every second turn, or a flood
// of them would starve the others.
//
// The zero value is ready for use. It is not safe for concurrent use.
//
// Invariant: current is nil only if every line is parked, and is never a parked one.
type turns struct {
	lines   map[Line]*queue
	current *queue
	// clock is the latest count at which a line that has paid was due.
	clock int64
	// wasUrgent says that the last turn has gone to an urgent line.
	wasUrgent bool
}

// queue has the writes that wait in one line.
type queue struct {
	gate   *fair.Gate
	writes int
	due    int64
	// isUrgent holds until the line's first turn has ended.
	isUrgent bool
	// isParked says that the first write waits for something else, and could not use a turn.
	isParked bool
	// called wakes the first write when the line gets the turn.
	called chan struct{}
}

// join counts a write in line.
func (t *turns) join(line Line, isUrgent bool) *queue {
	if t.lines == nil {
		t.lines = map[Line]*queue{}
	}
	q := t.lines[line]
	if q == nil {
		q = &queue{gate: fair.NewGate(1), isUrgent: isUrgent, called: make(chan struct{}, 1)}
		t.lines[line] = q
		t.resume(q)
	}
	q.writes++
	return q
}

// leave undoes join.
func (t *turns) leave(line Line) {
	q := t.lines[line]
	q.writes--
	if q.writes == 0 {
		delete(t.lines, line)
		t.park(q)
	}
}

// park leaves q out of the turns.
func (t *turns) park(q *queue) {
	q.isParked = true
	if t.current == q {
		t.callNext()
	}
}

// resume lets q take turns. Its first comes in the next round, whatever the size of its write.
func (t *turns) resume(q *queue) {
	q.isParked = false
	q.due = t.clock + LeastBytes
	if t.current == nil {
		t.callNext()
	}
}

// end ends the turn of the current line, which has paid for so many bytes.
func (t *turns) end(slice int64) {
	t.clock = max(t.clock, t.current.due)
	t.current.due += slice
	t.wasUrgent, t.current.isUrgent = t.current.isUrgent, false
	t.callNext()
}

// precedes reports whether a gets the next turn rather than b.
func (t *turns) precedes(a, b *queue) bool {
	if a.isUrgent != b.isUrgent {
		return a.isUrgent != t.wasUrgent
	}
	return a.due < b.due
}

// callNext gives the turn to the line that precedes all others.
func (t *turns) callNext() {
	t.current = nil
	for _, q := range t.lines {
		if !q.isParked && (t.current == nil || t.precedes(q, t.current)) {
			t.current = q
		}
	}
	if t.current != nil {
		syncutil.Notify(t.current.called)
	}
}
