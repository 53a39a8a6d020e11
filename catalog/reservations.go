package catalog

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strconv"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// Reservations is the table with a Reservation for each name that needs one. Like RevokedNames it
// gains an entry for each tenant that leaves, so it has the same pages. An entry is encoded as the
// Revocation that Reservation.entry returns.
type Reservations []string

// timeBase is the base in which an entry's note has Reservation.changed. It takes six digits.
const timeBase = 36

func (r Reservation) entry() Revocation {
	e := Revocation{
		Kind:   RevokedKeyspace,
		Name:   r.Name,
		At:     r.OwnAfter,
		Until:  r.order,
		Node:   wire.NodeID(r.State),
		Origin: r.Lineage,
	}
	if r.changed != 0 {
		e.Note = strconv.FormatUint(r.changed, timeBase)
	}
	return e
}

func reservationIn(e Revocation) Reservation {
	r := Reservation{Name: e.Name, State: NameState(e.Node), Lineage: e.Origin, OwnAfter: e.At, order: e.Until}
	if e.Note != "" {
		r.changed, _ = strconv.ParseUint(e.Note, timeBase, 64) // validate rejects a malformed one
	}
	return r
}

// packReservations returns the table for a list that is sorted by name.
func packReservations(list []Reservation) Reservations {
	entries := make([]Revocation, len(list))
	for i, r := range list {
		entries[i] = r.entry()
	}
	return Reservations(packNames(entries))
}

// all yields the reservations in the order of their names.
func (t Reservations) all() iter.Seq[Reservation] {
	return func(yield func(Reservation) bool) {
		for e := range RevokedNames(t).All() {
			if !yield(reservationIn(e)) {
				return
			}
		}
	}
}

// find returns the reservation of name. One without an entry has the state NameHeld.
func (t Reservations) find(name string) Reservation {
	e, _ := RevokedNames(t).find(name)
	e.Name = name
	return reservationIn(e)
}

// withReservation returns a, which is of a catalog at the upgrade level at, with r in place of any
// reservation of its name.
func (a Access) withReservation(r Reservation, at Level) Access {
	switch {
	case a.Reservations.find(r.Name) == r:
		return a
	case r == Reservation{Name: r.Name}:
		a.Reservations = Reservations(RevokedNames(a.Reservations).without(r.Name))
		return a
	}
	a.Reservations = Reservations(RevokedNames(a.Reservations).with(r.entry()))
	return a.withinLimit(at)
}

// withinLimit returns a without its oldest reservations, if they exceed maxReservationBytes. That
// rewrites every page, so it drops an eighth of them at a time. The entry of a name that is held
// stays, since it revokes certificates.
//
// From upgrade level 11 on, it notes in DroppedUntil how far it has got. If no entry tells that, it
// leaves the table to the next change that has a time.
func (a Access) withinLimit(at Level) Access {
	for RevokedNames(a.Reservations).Bytes() > maxReservationBytes {
		all := slices.Collect(a.Reservations.all())
		held := without(all, func(r Reservation) bool { return r.State != NameHeld })
		free := without(all, func(r Reservation) bool { return r.State == NameHeld })
		if len(free) == 0 {
			break
		}
		slices.SortStableFunc(free, func(a, b Reservation) int { return cmp.Compare(a.order, b.order) })
		dropped := len(free)/8 + 1
		if at >= level.Version11 {
			until := changedBy(free, dropped)
			if until == 0 {
				break
			}
			a.DroppedUntil = max(a.DroppedUntil, until)
		}
		kept := append(held, free[dropped:]...)
		slices.SortFunc(kept, func(a, b Reservation) int { return cmp.Compare(a.Name, b.Name) })
		a.Reservations = packReservations(kept)
	}
	return a
}

// changedBy returns a Unix time by which the first n reservations of list had last changed, or 0 if
// none is known. list is in the order of the changes, so an entry without a time takes the next
// one's.
func changedBy(list []Reservation, n int) uint64 {
	next := slices.IndexFunc(list[n-1:], func(r Reservation) bool { return r.changed != 0 })
	if next < 0 {
		return 0
	}
	until, later := latestChange(list[:n+next]), latestChange(list[n+next:])
	// A time above all later ones is that of a fast clock, and would lock out every new tenant.
	if later != 0 {
		return min(until, later)
	}
	return until
}

func latestChange(list []Reservation) (latest uint64) {
	for _, r := range list {
		latest = max(latest, r.changed)
	}
	return latest
}

// validate checks the table of a catalog at the upgrade level at.
func (t Reservations) validate(at Level) error {
	if err := RevokedNames(t).validate(); err != nil {
		return fmt.Errorf("the table of reservations: %w", err)
	}
	for e := range RevokedNames(t).All() {
		r := reservationIn(e)
		needsLevel11 := r.State == NameKept || r.changed != 0
		if r.entry() != e || r.State > NameKept || (needsLevel11 && at < level.Version11) {
			return fmt.Errorf("the reservation of %q is invalid", e.Name)
		}
	}
	return nil
}
