package catalog

import (
	"cmp"
	"fmt"
	"iter"
	"slices"

	"flotilla/raft/wire"
)

// Reservations is the table with a Reservation for each name that needs one. Like RevokedNames it
// gains an entry for each tenant that leaves, so it has the same pages. An entry is encoded as the
// Revocation that Reservation.entry returns.
type Reservations []string

func (r Reservation) entry() Revocation {
	return Revocation{
		Kind:   RevokedKeyspace,
		Name:   r.Name,
		At:     r.OwnAfter,
		Until:  r.order,
		Node:   wire.NodeID(r.State),
		Origin: r.Lineage,
	}
}

func reservationIn(e Revocation) Reservation {
	return Reservation{Name: e.Name, State: NameState(e.Node), Lineage: e.Origin, OwnAfter: e.At, order: e.Until}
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

// with returns a table that has r, in place of any reservation of its name.
func (t Reservations) with(r Reservation) Reservations {
	switch {
	case t.find(r.Name) == r:
		return t
	case r == Reservation{Name: r.Name}:
		return Reservations(RevokedNames(t).without(r.Name))
	}
	return Reservations(RevokedNames(t).with(r.entry())).withinLimit()
}

// withinLimit returns t without its oldest reservations, if it exceeds maxReservationBytes. That
// rewrites every page, so it drops an eighth of them at a time. The entry of a name that is held
// stays, since it revokes certificates.
func (t Reservations) withinLimit() Reservations {
	for RevokedNames(t).Bytes() > maxReservationBytes {
		all := slices.Collect(t.all())
		held := without(all, func(r Reservation) bool { return r.State != NameHeld })
		free := without(all, func(r Reservation) bool { return r.State == NameHeld })
		if len(free) == 0 {
			break
		}
		slices.SortStableFunc(free, func(a, b Reservation) int { return cmp.Compare(a.order, b.order) })
		kept := append(held, free[len(free)/8+1:]...)
		slices.SortFunc(kept, func(a, b Reservation) int { return cmp.Compare(a.Name, b.Name) })
		t = packReservations(kept)
	}
	return t
}

func (t Reservations) validate() error {
	if err := RevokedNames(t).validate(); err != nil {
		return fmt.Errorf("the table of reservations: %w", err)
	}
	for e := range RevokedNames(t).All() {
		if e.Node > wire.NodeID(NameLifted) || e.Note != "" {
			return fmt.Errorf("the reservation of %q is invalid", e.Name)
		}
	}
	return nil
}
