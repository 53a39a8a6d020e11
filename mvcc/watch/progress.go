package watch

import (
	"maps"
	"slices"
)

// maxPendingProgress is the most progress requests of a stream that can wait for an answer. Further
// requests get no answer of their own, since the pending answers serve them too.
const maxPendingProgress = 16

// RequestProgress handles a client's progress request, which asks up to which revision the client
// has received all events. The argument now is the
// keyspace's present position.
//
// The answer is a progress notification: a response with a revision and no events. It carries the
// watch id NoID, and so applies to all watches of the stream. It is therefore sent only when every
// watch has had its events up to now.Revision. As in etcd, there is no answer if the stream has no
// watch, or has a watch that starts after the current revision.
//
// A watch that is behind, and still reads the history, thus delays the answer until it has
// caught up.
func (s *Stream) RequestProgress(now Position) {
	s.pendingProgress = min(s.pendingProgress+1, maxPendingProgress)
	s.minProgress = max(s.minProgress, now.Revision)
	s.answerProgress()
}

// Tick is called periodically. It sends a progress notification to each watch that has asked for
// periodic notifications (ProgressNotify) and has had no event since the last Tick. Each Tick
// clears w.hadEvent for the next period.
func (s *Stream) Tick() {
	for _, id := range slices.Sorted(maps.Keys(s.watches)) {
		w := s.watches[id]
		// Skip a watch whose own id equals NoID. The client would apply its notification to all
		// watches of the stream.
		if w.ProgressNotify && !w.hadEvent && w.isCurrent() && id != NoID {
			s.pushProgress(id, s.hub.revision)
		}
		w.hadEvent = false
	}
}

// isCurrent reports whether w stands exactly at the hub's revision, so that a progress notification
// may name that revision. The hub's revision is the last one that it has published. w must be live
// (in hub.live, so that the hub feeds it), must have had no event after that revision, and must not
// start after it. w.next is the lowest revision that w has yet to receive.
//
// The revision must be exact because a client that reconnects resumes after the revision of its
// last notification. If it were too high, the client would miss events. If it were too low, the
// client would get events twice.
func (w *watch) isCurrent() bool {
	h := w.stream.hub
	return w.in == &h.live && w.next-1 <= h.revision && w.start <= h.revision
}

// answerProgress answers the pending progress requests if all watches are current. It drops the
// requests if etcd would not answer them. In any other case it adds s to hub.waiting, so that the
// hub's next revision wakes the stream for another try.
func (s *Stream) answerProgress() {
	if s.pendingProgress == 0 {
		return
	}
	hasWatch := false
	startsInFuture := false
	allCurrent := s.hub.revision >= s.minProgress
	for _, w := range s.watches {
		// A watch that is in no index has been canceled.
		if w.in != nil {
			hasWatch = true
			allCurrent = allCurrent && w.isCurrent()
			startsInFuture = startsInFuture || w.start > max(s.minProgress, s.hub.revision)
		}
	}

	switch {
	case !hasWatch || startsInFuture:
		s.pendingProgress = 0
	case allCurrent:
		for ; s.pendingProgress > 0; s.pendingProgress-- {
			s.pushProgress(NoID, s.hub.revision)
		}
	case !s.waitsForHub:
		s.waitsForHub = true
		s.hub.waiting = append(s.hub.waiting, s)
	}
}

// stopWaiting removes s from hub.waiting. s.waitsForHub says whether it is in that list.
func (s *Stream) stopWaiting() {
	if s.waitsForHub {
		s.waitsForHub = false
		s.hub.waiting = slices.DeleteFunc(s.hub.waiting, func(o *Stream) bool {
			return o == s
		})
	}
}
