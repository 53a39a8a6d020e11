package watch

import (
	"maps"
	"slices"
)

// maxPendingProgress bounds the progress requests of a stream that wait for an answer. Further ones
// share those answers.
const maxPendingProgress = 16

// RequestProgress asks for a notification to all watches. It comes when each has had its events up
// to now.Revision. As in etcd, none comes if the stream has no watch, or one that starts after the
// current revision.
func (s *Stream) RequestProgress(now Position) {
	s.pendingProgress = min(s.pendingProgress+1, maxPendingProgress)
	s.wanted = max(s.wanted, now.Revision)
	s.answerProgress()
}

// Tick ends a progress interval. It notifies the watches that asked for it and had no event in the
// interval.
func (s *Stream) Tick() {
	for _, id := range slices.Sorted(maps.Keys(s.watches)) {
		w := s.watches[id]
		// A client would take a notification under NoID for one to all its watches.
		if w.ProgressNotify && !w.busy && w.isCurrent() && id != NoID {
			s.pushProgress(id, s.hub.revision)
		}
		w.busy = false
	}
}

// isCurrent reports whether w stands exactly at the hub's revision: the hub feeds it, it has had no
// later event, and it does not start in the future. A client resumes after the revision of a
// notification, so one that is too high makes a gap, and one that is too low a repetition.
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
