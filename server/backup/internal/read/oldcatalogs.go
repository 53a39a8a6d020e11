package read

import (
	"slices"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// A backup may have catalogs of any upgrade level, long after its cluster left that. This file says
// what a reader can rely on in each. The answers decide whose keys and trust come back.

// passesTenantIDsOn reports whether a restore in place gave its keyspace the tenant id of the
// replaced one. Otherwise different ids do not prove different tenants.
func passesTenantIDsOn(v *catalog.View) bool { return v.Level() >= level.Version05 }

// fitAccessToLevel makes the catalog v valid again after it received the access rules of newest,
// which may date from after an upgrade. A catalog's upgrade level says which release's features it
// may use. v keeps its level, and the restored cluster rises from there through its log.
//
// Below level 11 its reservations have no times. Such a catalog cannot say that names were dropped,
// so one of level 10 then takes the level of newest.
//
// Below level 10 it has no table of reservations, and no issuer with times.
//
// For a level before 0.5, the fields that 0.5 added are cleared too: Origin, Issuers and
// RevokedNames. All revocations go into the one list Access.Revoked of group 0. If they do not fit
// there, v takes the level of newest (Finalized) instead.
func fitAccessToLevel(v, newest *catalog.View) {
	if cluster := &v.Groups[wire.MetadataGroup].Access; v.Level() == level.Version10 && cluster.DroppedUntil != 0 {
		v.Finalized = newest.Finalized
	} else if v.Level() < level.Version11 {
		*cluster = cluster.WithoutTraces()
	}
	if v.Level() < level.Version10 {
		v.Groups[wire.MetadataGroup].Access.Reservations = nil
		for i := range v.Groups {
			if access := &v.Groups[i].Access; slices.ContainsFunc(access.Issuers, catalog.Issuer.HasTimes) {
				access.Issuers = slices.DeleteFunc(slices.Clone(access.Issuers), catalog.Issuer.HasTimes)
			}
		}
	}
	if v.Level() >= level.Version05 {
		return
	}
	all := slices.Clone(v.Revocations())
	if len(all) > catalog.MaxRevocations {
		v.Finalized = newest.Finalized
		return
	}
	for i := range all {
		all[i].Origin = 0
	}
	for i := range v.Groups {
		v.Groups[i].Access.Issuers = nil
	}
	meta := &v.Groups[wire.MetadataGroup].Access
	meta.Revoked, meta.RevokedNames = all, nil
}
