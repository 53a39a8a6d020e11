package watch

import (
	"maps"
	"slices"
)

// maxPendingProgress bounds the progress requests of a stream that wait for an answer. Further ones
// share those answers.
const maxPendingProgress = 16

// RequestProgress asks for a progress notification to all watches of the stream. It is sent when
// each watch has had its events up to now.Revision. As in etcd, none is sent if the stream has no
// watch, or has one that starts after the current revision.
//
// A progress notification is a response without events. It tells the client that it has had all
// events up to a revision. One that is sent under the watch id NoID applies to all watches of
// the stream.
//
// The hub hands each new revision of the keyspace to the "live" watches. A watch that is behind
// reads the history instead, and gets no notification until it is live again. s.wanted is the
// lowest revision with which the pending requests may be answered.
func (s *Stream) RequestProgress(now Position) {
	s.pendingProgress = min(s.pendingProgress+1, maxPendingProgress)
	s.wanted = max(s.wanted, now.Revision)
	s.answerProgress()
}

// Tick ends a progress interval. It notifies the watches that asked for periodic notifications
// (ProgressNotify) and had no event in the interval, which w.busy records.
func (s *Stream) Tick() {
	for _, id := range slices.Sorted(maps.Keys(s.watches)) {
		w := s.watches[id]
		// Skip a watch whose own id equals NoID. The client would apply its notification to all
		// watches of the stream.
		if w.ProgressNotify && !w.busy && w.isCurrent() && id != NoID {
			s.pushProgress(id, s.hub.revision)
		}
		w.busy = false
	}
}

// isCurrent reports whether w stands exactly at the hub's revision. It must be live, must have had
// no event after that revision, and must not start after it. w.next is the lowest revision that w
// still takes.
//
// After a reconnect, a client resumes after the revision of its last notification. A revision that
// is too high would make it miss events, and one that is too low would make it get events twice.
func (w *watch) isCurrent() bool {
	h := w.stream.hub
	return w.in == &h.live && w.next-1 <= h.revision && w.start <= h.revision
}

// answerProgress answers the pending progress requests if all watches are current. It drops the
// requests if etcd would not answer them, and otherwise has the hub wake the stream with its next
// revision.
func (s *Stream) answerProgress() {
	if s.pendingProgress == 0 {
		return
	}
	hasWatch := false
	startsInFuture := false
	allCurrent := s.hub.revision >= s.wanted
	for _, w := range s.watches {
		// A watch that is in no index has been canceled.
		if w.in != nil {
			hasWatch = true
			allCurrent = allCurrent && w.isCurrent()
			startsInFuture = startsInFuture || w.start > max(s.wanted, s.hub.revision)
		}
	}

	switch {
	case !hasWatch || startsInFuture:
		s.pendingProgress = 0
	case allCurrent:
		for ; s.pendingProgress > 0; s.pendingProgress-- {
			s.pushProgress(NoID, s.hub.revision)
		}
	case !s.waits:
		s.waits = true
		s.hub.waiting = append(s.hub.waiting, s)
	}
}

func (s *Stream) stopWaiting() {
	if s.waits {
		s.waits = false
		s.hub.waiting = slices.DeleteFunc(s.hub.waiting, func(o *Stream) bool {
			return o == s
		})
	}
}
