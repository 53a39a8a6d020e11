package watch

const (
	// MaxLeapRanges bounds the watches of one leap, and maxLeapKeyBytes the bytes of their keys.
	// Further watches wait for the next leap.
	MaxLeapRanges   = 1024
	maxLeapKeyBytes = 64 << 10
)

// Range stands for the events of the keys from Key up to End, at revision From and later. An empty
// End is above all keys.
type Range struct {
	Key, End string
	From     int64
}

// Leap is a plan with which some watches of a stream catch up.
//
// A watch that is behind (in Stream.behind) needs events from the history. There are two ways to
// get them. To "walk" is to read all events of the keyspace, and filter them. To "leap" is to name
// the ranges of keys that the watches need, so that a replica can find their events in its index
// and skip all others. The caller gets a plan from PlanLeap. It then passes the events to
// Stream.Leap, or calls Stream.Walk if those watches should walk instead.
//
// Each plan has a serial number, which PlanLeap stores in the watches that the plan includes
// (w.leap).
type Leap struct {
	// From is the lowest revision of the ranges.
	From   int64
	Ranges []Range
	serial uint64
}

// has reports whether l includes w. A watch that has fallen behind since l was planned is not
// included. A nil leap stands for a walk, and includes all watches.
func (l *Leap) has(w *watch) bool { return l == nil || w.leap == l.serial }

// PlanLeap returns a leap for the watches that are behind, or nil if they must all walk. It
// replaces the stream's earlier plans.
func (s *Stream) PlanLeap() *Leap {
	s.hub.serial++
	l, keyBytes := Leap{serial: s.hub.serial}, 0
	for _, w := range s.behind.all() {
		size := len(w.key) + len(w.end)
		if w.mustWalk || len(l.Ranges) == MaxLeapRanges || keyBytes+size > maxLeapKeyBytes {
			continue
		}
		if len(l.Ranges) == 0 || w.next < l.From {
			l.From = w.next
		}
		l.Ranges = append(l.Ranges, Range{w.key, string(w.end), w.next})
		w.leap = l.serial
		keyBytes += size
	}
	if len(l.Ranges) == 0 {
		return nil
	}
	return &l
}

// Leap is CatchUp for the watches of l alone. So b may lack the events outside the ranges of l.
func (s *Stream) Leap(l *Leap, b Batch) { s.catchUp(b, l) }

// Walk leaves the watches of l out of further leaps, so that they walk. That lasts until they have
// caught up, or have passed a revision that is too large for one batch (see large.go).
func (s *Stream) Walk(l *Leap) {
	for _, w := range s.behind.all() {
		w.mustWalk = w.mustWalk || l.has(w)
	}
}
