package hostsim

import "time"

// anyIncarnation marks a task that survives restarts of its host.
const anyIncarnation = -1

// task is a function that the simulator runs at a simulated time. If it has a host, it waits while
// the host is paused. An incarnation is one run of the host's process, from a start to its end, and
// the task is dropped if the incarnation for which it was scheduled has ended.
type task struct {
	host        *host
	incarnation int
	do          func()
}

// after schedules a call of do once the time d has passed. The task belongs to no host.
func (s *Sim) after(d time.Duration, do func()) { s.queue.Add(s.now+d, &task{do: do}) }

// after schedules a call of do once the time d has passed, in the current incarnation of h.
func (h *host) after(d time.Duration, do func()) {
	h.s.queue.Add(h.s.now+d, &task{h, h.incarnation, do})
}

// afterInAnyIncarnation is like after, and survives restarts.
func (h *host) afterInAnyIncarnation(d time.Duration, do func()) {
	h.s.queue.Add(h.s.now+d, &task{h, anyIncarnation, do})
}

// afterInEngine is like after, for a task that calls the host's Raft engine. Such a call may give
// the engine more work, which runIn then schedules.
func (h *host) afterInEngine(d time.Duration, do func()) {
	h.after(d, func() { h.runIn(h.incarnation, do) })
}

// runIn runs do in the given incarnation of h, and then schedules the engine's due work. It defers
// do while h is paused, and drops it if h is down.
func (h *host) runIn(incarnation int, do func()) {
	switch {
	case !h.up || h.incarnation != incarnation:
		// The process for which the task was meant has ended, so drop the task.
	case h.paused():
		h.afterInEngine(h.pausedUntil-h.s.now, do)
	default:
		do()
		if h.up { // otherwise do has ended the process
			h.s.scheduleDueWork(h)
		}
	}
}

// later runs do on h after the current task, unless the process ends first.
func (s *Sim) later(h *host, do func()) { h.afterInEngine(0, do) }
