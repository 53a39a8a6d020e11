package replay

// EventQueue holds the tasks that are still to run, ordered by time and then by insertion, so that
// two tasks which are due at the same time always run in the same order. The zero value is empty.
//
// A run spends most of its time in the heap, so the heap holds no pointers: the tasks lie in a
// slab, and the heap refers to them by slot.
type EventQueue[Time ~int64, Task any] struct {
	heap   []due[Time]
	slab   []Task
	free   []int  // unused slots of slab
	serial uint64 // counts the calls of Add
}

type due[Time ~int64] struct {
	at     Time
	serial uint64
	slot   int
}

func (d *due[Time]) before(o *due[Time]) bool {
	return d.at < o.at || (d.at == o.at && d.serial < o.serial)
}

// Add schedules *t for time at.
func (q *EventQueue[Time, Task]) Add(at Time, t *Task) {
	slot := len(q.slab)
	if n := len(q.free); n > 0 {
		slot, q.free = q.free[n-1], q.free[:n-1]
		q.slab[slot] = *t
	} else {
		q.slab = append(q.slab, *t)
	}

	q.serial++
	q.push(due[Time]{at: at, serial: q.serial, slot: slot})
}

// push adds d to the heap. It starts at the end, and moves up past all parents that are due later.
func (q *EventQueue[Time, Task]) push(d due[Time]) {
	q.heap = append(q.heap, d)
	i := len(q.heap) - 1
	for i > 0 {
		parent := (i - 1) / 2
		if !d.before(&q.heap[parent]) {
			break
		}
		q.heap[i] = q.heap[parent]
		i = parent
	}
	q.heap[i] = d
}

// Next moves the earliest task into *t; ok is false when there is none.
func (q *EventQueue[Time, Task]) Next(t *Task) (at Time, ok bool) {
	if len(q.heap) == 0 {
		return 0, false
	}
	top := q.pop()
	var none Task
	*t = q.slab[top.slot]
	q.slab[top.slot] = none
	q.free = append(q.free, top.slot)
	return top.at, true
}

// pop removes the earliest element from the heap, which must not be empty. The last element takes
// its place at the top, and moves down past all children that are due earlier.
func (q *EventQueue[Time, Task]) pop() due[Time] {
	top, last := q.heap[0], len(q.heap)-1
	d := q.heap[last]
	q.heap = q.heap[:last]
	i := 0
	for {
		child := 2*i + 1
		if child >= last {
			break
		}
		if child+1 < last && q.heap[child+1].before(&q.heap[child]) {
			child++
		}
		if !q.heap[child].before(&d) {
			break
		}
		q.heap[i] = q.heap[child]
		i = child
	}

	if last > 0 {
		q.heap[i] = d
	}
	return top
}
