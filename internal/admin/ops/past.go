package ops

import "flotilla/internal/format/level"

// MaxPastNames bounds the names of one PastRequest, each of which costs a listing of the bucket.
const MaxPastNames = 256

// ShowPast reports which of the given unused names once belonged to a keyspace with data, so that
// `flotilla apply` does not create an empty keyspace in its place (ADR 0037).
var ShowPast = NewCommand[PastRequest, Pasts](Op{
	Name:   "keyspace past",
	Action: "look for earlier keyspaces",
	Level:  level.Base,
	Rights: DataReaders,
	Retry:  Read,
	Audit:  Quiet,
	Traits: LongTimeout,
})

// PastRequest names keyspaces. Those that exist are ignored.
type PastRequest struct {
	Keyspaces []string `max:"groups"`
	// Unread repeats Pasts.Unread of an earlier reply. If it is set, the node does not wait for the
	// bucket again.
	Unread string `cut:"text"`
}

// Pasts is the result of ShowPast.
type Pasts struct {
	Keyspaces []PastKeyspace `max:"groups"`
	// Unread says why the backup was not read. It is empty if it was, or if there is none.
	Unread string `cut:"text"`
}

// PastKeyspace is a keyspace that had data and no longer exists.
type PastKeyspace struct {
	Name string `max:"text"`
	// Known is a clause that says what is left of the keyspace. Restore is the command that brings
	// it back.
	Known, Restore string `cut:"text"`
	// Moment is the flag that the restore command also needs once an empty keyspace has taken the
	// name. It is empty if no flag is needed.
	Moment string `cut:"text"`
	// Deleted says that the keyspace was deleted. Otherwise it was lost, with its cluster or in a
	// recovery.
	Deleted bool
	// Uncertain says that the backup may have the keyspace, but cannot be read.
	Uncertain bool
	// InUse says that a Keyspace resource still used it when it was deleted.
	InUse bool `record:",optional"`
}

// String says what is known, and names the restore.
func (k PastKeyspace) String() string {
	had := " had data"
	if k.Uncertain {
		had = " may have had data"
	}
	return "an earlier keyspace " + k.Name + had + ", and " + k.Known + ": bring it back with `" + k.Restore + "`"
}

// Warning is String for an operator who creates the empty keyspace all the same.
func (k PastKeyspace) Warning() string {
	if k.Moment != "" {
		k.Restore += " " + k.Moment
	}
	return k.String()
}
