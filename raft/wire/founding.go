package wire

// Founding marks one founding of a cluster. It is the time of the founding in Unix nanoseconds, so
// that it differs between two clusters with the same id, and also says which is the later one.
type Founding uint64

const (
	// FoundingUnknown is the mark of a node that has yet to learn of its cluster's founding.
	FoundingUnknown Founding = 0
	// FoundingUnmarked is the mark of a cluster that was restored, or founded below upgrade level
	// 8. It counts as earlier than all others.
	FoundingUnmarked Founding = 1
)

// Before reports whether both marks are known, and f is of an earlier founding than other.
func (f Founding) Before(other Founding) bool { return f != FoundingUnknown && f < other }
