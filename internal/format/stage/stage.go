// Package stage says where a keyspace is in its life. The catalog stores no stage: Of derives it
// from a keyspace's row, and nothing else reads those fields for that purpose.
//
//	stage      how the row says so                   what ends it
//	importing  there is an import, and no row        the end of the import
//	building   a deadline, and no former name        the swap, or the deadline
//	abandoned  no deadline, and no former name       an operator
//	live       no end                                a restore, set-aside or a deletion
//	replaced   a deadline, and a former name         a day, once it is retired and backed up
//	kept       no deadline, and a former name        an operator
//	resumed    a former name, and not suspended      an operator, or upgrade level 9
//	deleting   the name ends in -deleted-GROUP       the backup, once it has the keyspace
//	deleted    a tombstone                           nothing
//
// These are the transitions:
//
//	importing ──> live <── building ──> abandoned
//	               │          │             │
//	               │          └──> deleted  │
//	               ├──> replaced ──> kept   │
//	               │        │         ↑↓    ↓
//	               └────────┴──────> deleting ──> deleted
//
// A live keyspace may also be kept at once, a replaced one expires, and a forced deletion leads
// from any stage to deleted. No arrow leads back to live: from upgrade level 9 on, a keyspace that
// has lost its name is immutable, and its resumption makes a live copy
// (catalog/DESIGN.md#names-and-tenants).
package stage

import (
	"slices"
	"strings"

	"flotilla/raft/wire"
)

// Stage is a keyspace's stage. Its numbers are sent to clients, and never change.
type Stage uint8

// The stages.
const (
	// None is the stage of a group that is no keyspace, or is not known.
	None Stage = iota
	// Importing keyspaces have reserved their name, and have no row yet.
	Importing
	// Building keyspaces are successors that a restore fills, under a temporary name.
	Building
	// Abandoned keyspaces are successors that never got their name here. They stay, because a
	// recovery of group 0 may have lost the change that gave it to them.
	Abandoned
	// Live keyspaces have their name. Only these are a tenant's, whether they are suspended or not.
	Live
	// Replaced keyspaces have lost their name to a successor, and expire.
	Replaced
	// Kept keyspaces have lost their name, and stay until an operator deletes them.
	Kept
	// Resumed keyspaces are kept ones that serve clients. They exist only below upgrade level 9.
	Resumed
	// Deleting keyspaces have lost their name by a deletion, which has yet to end.
	Deleting
	// Deleted groups are gone.
	Deleted
)

var words = [...]string{
	"", "importing", "building", "abandoned", "live", "replaced", "kept", "resumed", "deleting", "deleted",
}

// OfNumber returns the stage with the number n, or None if this version has no such stage.
func OfNumber(n uint64) Stage {
	if n >= uint64(len(words)) {
		return None
	}
	return Stage(n)
}

// String returns the word that commands and JSON have for s.
func (s Stage) String() string { return words[s] }

// Parse is the reverse of String. It returns None for any other word.
func Parse(word string) Stage { return Stage(max(slices.Index(words[:], word), 0)) }

// Forever is the Row.Until of a keyspace that only an operator deletes. It is the last second of
// the year 9999, so that it is a valid time too.
const Forever = 253402300799

// Row has the fields of a catalog.Group that decide its stage.
type Row struct {
	ID                 wire.GroupID
	Name, FormerName   string
	Until              int64
	Suspended, Deleted bool
}

// Of returns the stage of a row.
func Of(r Row) Stage {
	isKept := r.Until == Forever || !r.Suspended
	switch {
	case r.Deleted:
		return Deleted
	case r.Name == "":
		return None
	case r.Until == 0:
		return Live
	case r.FormerName == "" && isKept:
		return Abandoned
	case r.FormerName == "":
		return Building
	case !r.Suspended:
		return Resumed
	case isKept:
		return Kept
	case strings.HasSuffix(r.Name, DeletedSuffix(r.ID)):
		return Deleting
	}
	return Replaced
}

// HasLostName reports whether the keyspace still exists after it has lost its name.
func (s Stage) HasLostName() bool { return s == Replaced || s == Kept || s == Resumed || s == Deleting }

// AwaitsName reports whether the keyspace is a successor that has not got its name.
func (s Stage) AwaitsName() bool { return s == Building || s == Abandoned }

// IsSetAside reports whether the keyspace has a temporary name, and so is no tenant's.
func (s Stage) IsSetAside() bool { return s.HasLostName() || s.AwaitsName() }

// IsKept reports whether the keyspace is set aside, and stays until an operator deletes it.
func (s Stage) IsKept() bool { return s == Kept || s == Resumed || s == Abandoned }
