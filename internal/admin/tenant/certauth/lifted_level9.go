package certauth

import (
	"flotilla/catalog"
	"flotilla/internal/format/level"
)

// Below upgrade level 10 the catalog has no command that lifts the reservation of a name. Release
// 0.10 marked the record of the deleted name (deletedKey) instead, and this file reads that mark.
// The record is dropped before the name's next keyspace is deleted (BeforeDistrust), so the mark
// counts once.

// liftedRank is the rank of a record with the mark. Ordinary records of names have higher ones.
const liftedRank = inheritedRank - 1

// ReservationOf is catalog.View.Reservation, for a saved catalog of any upgrade level.
func ReservationOf(v *catalog.View, name string) catalog.Reservation {
	if WasLifted(v, name) && v.Level() < level.Version10 {
		return catalog.Reservation{Name: name, State: catalog.NameLifted}
	}
	return v.Reservation(name)
}

// WasLifted reports whether name has the mark. That outlasts the rise to level 10, which
// reserves the name again.
func WasLifted(v *catalog.View, name string) bool {
	b, _ := findByKey(v, deletedKey(name))
	return b.rank == liftedRank
}
