package wire

// LogUpdate is one group's part of a commit. A store applies the fields in order. Entries must be
// contiguous and start at most one past the last index. They replace the log from Entries[0].Index
// on: writing entry 4 to a log of 1 to 6 leaves 1 to 4.
//
// ResetTo moves the log to a snapshot. It needs hard state and membership in the same update, so
// that all three change atomically. It must lie beyond both the commit index and the compacted
// entries.
type LogUpdate struct {
	Group GroupID
	// Create makes the group with Membership; legal only for a group the store does not hold.
	Create bool
	// Drop removes the group and its log; the other fields are zero then.
	Drop bool
	// SetHardState says that HardState is to be written. It is set whenever Entries is not empty.
	SetHardState bool
	HardState    HardState
	// ResetTo, when not 0, empties the log and lets it begin after ResetTo, whose entry was of
	// ResetTerm.
	ResetTo   Index
	ResetTerm Term
	Entries   []Entry
	// SetMembership says that Membership is the one now in effect.
	SetMembership bool
	Membership    Membership
	// CompactTo, when not 0, removes the entries up to and including it. It must not exceed the
	// last index.
	CompactTo Index
	// Closing says that the group is being closed, so Entries may use a part of the store's reserve
	// of disk space. It is not stored.
	Closing bool
}

// Snapshot describes a group's state after applying the entries up to Index. It does not hold or
// locate the data.
type Snapshot struct {
	Index Index
	// Term is that of the entry at Index.
	Term Term
	// Membership is the one in effect at Index; its own Index is not above that.
	Membership Membership
}

// GroupState is what a store holds of one group when it is opened.
type GroupState struct {
	Group      GroupID
	HardState  HardState
	Membership Membership
	// First is the first index the log still holds, Last the last; an empty log has Last = First-1.
	First Index
	Last  Index
	// PrevTerm is the term of the entry at First-1; 0 when First is 1.
	PrevTerm Term
	// Err is not nil when the group's records are corrupt: the group is quarantined, others
	// are fine.
	Err error
}
