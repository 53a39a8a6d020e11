package disaster

import (
	"context"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/stage"
)

// lostReservations returns a revocation for each name whose certificates may be another tenant's
// than live knows of (catalog/DESIGN.md#reserved-names). A recovery repeats no deletion, so it
// cannot repeat a reservation.
func (b *Bucket) lostReservations(live, later *catalog.View) (changes []lostChange) {
	revoke := func(name, why string) {
		changes = append(changes, lostChange{
			what:     "the revocation of all certificates of keyspace " + name + ", because " + why,
			keyspace: name,
			repeat: func(ctx context.Context) error {
				_, err := ops.RepeatRevocation.Call(ctx, b.cluster, ops.RevocationUpToNow(name))
				return err
			},
		})
	}

	// A keyspace that comes back must not admit the certificates of the name's next tenant.
	for g := range live.Live() {
		if _, isTaken := later.Keyspace(g.Name); isTaken || g.Stage() != stage.Live {
			continue
		}
		r := certauth.ReservationOf(later, g.Name)
		if r.State == catalog.NameLifted || (r.Lineage != 0 && r.Lineage != g.LineageID(live.Identity.ClusterID)) {
			revoke(g.Name, "its name was freed for another tenant")
		}
	}

	// The next keyspace must not admit those of a tenant that only the gone nodes have known.
	for _, name := range later.ClusterAccess().Former {
		_, isTaken := live.NameOwner(name)
		_, isTakenLater := later.NameOwner(name)
		isReserved := func(v *catalog.View) bool { return certauth.ReservationOf(v, name).State == catalog.NameReserved }
		if !isTaken && !isTakenLater && isReserved(later) && !isReserved(live) {
			revoke(name, "the reservation of its name is lost")
		}
	}
	return changes
}
