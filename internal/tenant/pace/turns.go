package pace

import (
	"flotilla/internal/tenant/fair"
	"flotilla/internal/util/syncutil"
)

// turns decides which line pays next, so that all lines that wait get equal bytes. With equal
// numbers of writes, a flood of large objects would leave a line of heartbeats almost nothing.
//
// It is self-clocked fair queueing: each line is due at some count of bytes, and the one that is
// due first has the turn. The zero value is ready for use. It is not safe for concurrent use.
//
// Invariant: current is nil only if every line is parked, and is never a parked one.
type turns struct {
	lines   map[Line]*queue
	current *queue
	// clock is the latest count at which a line that has paid was due.
	clock int64
}

// queue has the writes that wait in one line.
type queue struct {
	gate   *fair.Gate
	writes int
	due    int64
	// isParked says that the first write waits for something else, and could not use a turn.
	isParked bool
	// called wakes the first write when the line gets the turn.
	called chan struct{}
}

// join counts a write in line.
func (t *turns) join(line Line) *queue {
	if t.lines == nil {
		t.lines = map[Line]*queue{}
	}
	q := t.lines[line]
	if q == nil {
		q = &queue{gate: fair.NewGate(1), called: make(chan struct{}, 1)}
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
	t.callNext()
}

// callNext gives the turn to the line that is due first.
func (t *turns) callNext() {
	t.current = nil
	for _, q := range t.lines {
		if !q.isParked && (t.current == nil || q.due < t.current.due) {
			t.current = q
		}
	}
	if t.current != nil {
		syncutil.Notify(t.current.called)
	}
}
