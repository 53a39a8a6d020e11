package watch

import (
	"maps"
	"slices"
)

// A client whose stream ends resumes each watch after the last revision that it has heard of. That
// goes wrong in two cases, which a progress notification prevents:
//
//   - The revision is compacted, so the watch is canceled.
//   - The watch began at the present and has heard nothing since. etcd's Go client then resumes at
//     the revision of the watch's creation, and not after it. If that revision has changed a
//     watched key, the client gets an event from before the watch began (watch.mayRepeat).
//
// Other watches get no notification. Their clients have asked for none, and a careless one expects
// an event in each response.

// PrepareResumption is called before the client is made to resume its watches on another stream. It
// queues a progress notification for each watch that needs one. It returns false if such a watch
// has yet to catch up, and can then be called again.
func (s *Stream) PrepareResumption(now Position) (isReady bool) {
	isReady = true
	for _, id := range slices.Sorted(maps.Keys(s.watches)) {
		w := s.watches[id]
		needsProgress := w.mayRepeat || w.lastHeard < now.Compacted
		switch {
		case !needsProgress || w.in == nil || id == NoID:
			// A watch that is in no index has been canceled. For NoID, see Tick.
		case w.isCurrent() && s.hub.revision >= now.Compacted:
			s.pushProgress(id, s.hub.revision)
			w.lastHeard, w.mayRepeat = s.hub.revision, false
		default:
			isReady = false
		}
	}
	return isReady
}

// PossibleRepeats returns the revisions whose events a resumed watch might get although it began
// after them, in ascending order.
func (s *Stream) PossibleRepeats() (revisions []int64) {
	for _, w := range s.watches {
		if w.mayRepeat {
			revisions = append(revisions, w.lastHeard)
		}
	}
	slices.Sort(revisions)
	return slices.Compact(revisions)
}

// RuleOutRepeats spares those watches a notification that began right after the revision b.From,
// and want none of its events. b must have the events of all keys.
func (s *Stream) RuleOutRepeats(b Batch) {
	if b.Through < b.From {
		return
	}
	var put, deleted []string
	for _, e := range b.Events {
		switch {
		case e.Revision != b.From:
		case e.Deleted:
			deleted = append(deleted, string(e.Key))
		default:
			put = append(put, string(e.Key))
		}
	}
	slices.Sort(put)
	slices.Sort(deleted)

	for _, w := range s.watches {
		if w.mayRepeat && w.lastHeard == b.From {
			w.mayRepeat = (!w.NoPut && w.coversAny(put)) || (!w.NoDelete && w.coversAny(deleted))
		}
	}
}

// coversAny reports whether one of the sorted keys is in the range of w.
func (w *watch) coversAny(keys []string) bool {
	i, _ := slices.BinarySearch(keys, w.key)
	return i < len(keys) && w.end.above([]byte(keys[i]))
}
