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

// Leap is a plan with which some watches of a stream catch up. It names the events that they need,
// so that a replica can find those in its index and skip all others. The alternative is to walk: to
// read all events of the keyspace, and filter them.
type Leap struct {
	// From is the lowest revision of the ranges.
	From   int64
	Ranges []Range
	serial uint64
}

// has reports whether l was planned with the range of w. Other watches may have fallen behind
// since. A nil leap has all watches.
func (l *Leap) has(w *watch) bool { return l == nil || w.leap == l.serial }

// PlanLeap returns a leap for the watches that are behind, or nil if they must all walk. It
// replaces the stream's earlier plans.
func (s *Stream) PlanLeap() *Leap {
	s.hub.serial++
	l, keyBytes := Leap{serial: s.hub.serial}, 0
	for _, w := range s.behind.all() {
		size := len(w.key) + len(w.end)
		if w.walks || len(l.Ranges) == MaxLeapRanges || keyBytes+size > maxLeapKeyBytes {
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

// Walk leaves the watches of l out of further leaps, until they have caught up or passed a large
// revision.
func (s *Stream) Walk(l *Leap) {
	for _, w := range s.behind.all() {
		w.walks = w.walks || l.has(w)
	}
}
