package wire

// EntryKind says what an entry's Data means. Every kind has one value and one meaning.
type EntryKind uint8

// The kinds of log entries. 0 is no kind, so that a zeroed record is never valid.
const (
	// EntryEmpty is the no-op a leader appends when its term begins (thesis section 6.4). Data
	// is empty.
	EntryEmpty EntryKind = 1
	// EntryData carries packed commands for the group's state machine (see raft/multiraft).
	EntryData EntryKind = 2
	// EntryChange carries one encoded ChangeSet: the step to the next membership.
	EntryChange EntryKind = 3
)

// Valid reports whether k is a known kind.
func (k EntryKind) Valid() bool { return k >= EntryEmpty && k <= EntryChange }

// Entry is one record of a group's log. Data is immutable.
type Entry struct {
	Term  Term
	Index Index
	Kind  EntryKind
	Data  []byte
}

// entryOverhead is the size of the largest encoded header of an entry. Size adds it to the length
// of the entry's data.
const entryOverhead = 32

// Size returns an upper bound of the bytes that e takes when it is encoded. Limits on the bytes of
// entries, such as on those in flight to a follower, count e with this size.
func (e *Entry) Size() int { return len(e.Data) + entryOverhead }

// HardState is what a replica must have on disk before it answers in a term (thesis figure 3.1).
// Raft does not need Commit on disk. It is stored too because that makes restarts faster, but a
// change of Commit alone forces no write to the disk.
type HardState struct {
	Term   Term
	Vote   NodeID
	Commit Index
}
