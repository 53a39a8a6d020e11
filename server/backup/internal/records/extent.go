package records

import "flotilla/raft/wire"

// Kind says what a section holds. The numbers never change.
type Kind uint8

const (
	// KindBase is a base, a full copy of a keyspace's state. KindChanges is a run of its commands.
	KindBase Kind = iota + 1
	KindChanges
	// KindSnapshot is a full copy of the state of a group that is not a keyspace.
	KindSnapshot
	// KindEnded has no content. It marks that the group was deleted.
	KindEnded
	// KindBegan has no content. When old objects are deleted, it takes the place of the group's
	// first base, and its extent preserves the time and the revision of that base.
	KindBegan
	// KindInventory is a part of the inventory, the stored list of the objects that are needed to
	// restore the newest states. It belongs to no group.
	KindInventory
)

// Extent says which part of a group's history a section or an object holds.
type Extent struct {
	Kind  Kind
	Group wire.GroupID
	// Name is the name that a keyspace had when its data was first uploaded. It is empty for
	// other groups.
	Name string `max:"name"`
	// From and To are log indexes. Changes contain the commands after From, up to To. A base or a
	// snapshot is the state at To. Its From is 0, except for a CatalogDiff and its anchors. Those
	// have the To of the whole catalog that they go back to.
	From, To wire.Index
	// Revision is the keyspace's revision at To. For changes that were cut off at a size limit, it
	// may be a little lower.
	Revision int64
	// First and Last are the times of the first and the last command, in Unix milliseconds. For a
	// base or a snapshot, both are the time of that state. The exception is a group's first base,
	// where First is the earliest time at which the group can have received its name. The spare of
	// a catalog has a First that is one lower, which gives it a key of its own.
	First, Last int64
}

// HistoryID identifies the history of one group under one name, which is empty unless the group is
// a keyspace.
type HistoryID struct {
	Name  string `max:"name"`
	Group wire.GroupID
}
