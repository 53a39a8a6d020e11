package certauth

import (
	"slices"

	"flotilla/catalog"
	"flotilla/internal/format/level"
)

// Below upgrade level 10 the catalog has no command that lifts the reservation of a name. The
// record of the deleted name (deletedKey) gets a mark instead. Every version drops that record
// before it deletes the name's next keyspace (BeforeDistrust), so the mark counts once.

// liftedRank is the rank of a record with the mark. Ordinary records of names have higher ones.
const liftedRank = inheritedRank - 1

// ReservationOf is catalog.View.Reservation, for any upgrade level.
func ReservationOf(v *catalog.View, name string) catalog.Reservation {
	if WasLifted(v, name) && v.Level() < level.Version10 {
		return catalog.Reservation{Name: name, State: catalog.NameLifted}
	}
	return v.Reservation(name)
}

// WasLifted reports whether name has the mark. That outlasts the finalization of the upgrade, which
// reserves the name again.
func WasLifted(v *catalog.View, name string) bool {
	b, _ := findByKey(v, deletedKey(name))
	return b.rank == liftedRank
}

// Lift returns the changes that lift the reservation of a name below upgrade level 10. Of many
// marks that were never used, they drop the oldest.
func Lift(v *catalog.View, name string) []catalog.Change {
	b, _ := findByKey(v, deletedKey(name))
	if b.rank == liftedRank {
		return nil
	}
	// The record must go on saying whether the name's host is refused.
	b.home, b.rank = "", liftedRank
	if IsKeyspaceName(v, name) {
		b.home = fitToNote(name)
	}
	marked := slices.DeleteFunc(slices.Clone(records(v, deletedPrefix)), func(r catalog.Revocation) bool {
		return r.Until != liftedRank
	})
	return append(dropOldest(v, marked), store(v, deletedKey(name), b)...)
}
