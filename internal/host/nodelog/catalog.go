package nodelog

import (
	"log/slog"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/admin/tenant/retention"
	"flotilla/internal/admin/tenant/settings"
	"flotilla/internal/format/stage"
	"flotilla/raft/wire"
)

// CatalogChanged compares two states of the catalog, and logs those differences that matter to an
// operator. Every node logs them.
func CatalogChanged(log *slog.Logger, before, now *catalog.View) {
	logSettingsAndZones(log, before, now)
	logTenants(log, before, now)
}

// logSettingsAndZones logs the changes of the cluster's settings and of zones. These lines explain
// the moves of replicas and leaderships that follow.
func logSettingsAndZones(log *slog.Logger, before, now *catalog.View) {
	if w := now.ClusterSettings(); !w.Equal(before.ClusterSettings()) {
		compaction := "unset"
		if p, set := retention.Stored(w); set {
			compaction = p.String()
		}
		// changed_settings covers every setting. The other attributes stay for readers of the log.
		log.Info("the cluster's settings have changed", "replication", now.Replication(), "leader_zones", w.LeaderZones,
			"replace_after", now.ReplaceAfter(), "maintenance", w.Maintenance, "compaction", compaction, "detours", !w.NoDetours,
			"changed_settings", settings.Changes(before, now, wire.MetadataGroup))
	}
	for _, n := range now.Topology.Nodes {
		if was, _ := before.Topology.Find(n.ID); was.Zone != n.Zone {
			log.Info("a node's zone has changed", "node", n.ID, "zone", n.Zone)
		}
	}
}

// logTenants logs the keyspaces that were created, deleted, renamed, suspended or resumed, and the
// changes of revocations. Only a keyspace has a Name.
func logTenants(log *slog.Logger, before, now *catalog.View) {
	for g := range now.ChangedSince(before) {
		was, _ := before.FindGroup(g.ID)
		switch {
		case was.Name == "" && g.Name != "":
			log.Info("a keyspace was created", "keyspace", g.Name, "group", g.ID)
		case was.Stage() == stage.Deleting && g.Deleted:
			log.Info("a deletion has ended", "keyspace", was.FormerName, "group", g.ID)
		case was.Name != "" && g.Deleted, was.Name != g.Name && g.Stage() == stage.Deleting:
			log.Info("a keyspace was deleted", "keyspace", was.Name, "group", g.ID)
		case was.Name != g.Name:
			log.Info("a restore has renamed a keyspace", "keyspace", g.Name, "was", was.Name, "group", g.ID)
		case !was.Access.Suspended && g.Access.Suspended:
			log.Info("a keyspace was suspended", "keyspace", g.Name, "group", g.ID)
		case was.Access.Suspended && !g.Access.Suspended:
			log.Info("a keyspace was resumed", "keyspace", g.Name, "group", g.ID)
		// The revocations have changed. Only group 0 has these two lists, which hold the
		// revocations of the whole cluster.
		case !slices.Equal(was.Access.Revoked, g.Access.Revoked),
			!slices.Equal(was.Access.RevokedNames, g.Access.RevokedNames):
			logRevocations(log, before, now)
		}
	}
}

// logRevocations logs the revocations that were added or removed. The catalog keeps them in two
// lists. Revoked has the revocations of single certificates. RevokedNames has those that cover all
// certificates of a keyspace, and can be very long.
//
// The first loop looks for added revocations, and the second for removed ones. Each goes through
// all of Revoked, but only through those of RevokedNames that differ between the two catalogs.
func logRevocations(log *slog.Logger, before, now *catalog.View) {
	old := before.ClusterAccess()
	current := now.ClusterAccess()
	dropped, added := current.RevokedNames.Diff(old.RevokedNames)
	for _, r := range slices.AppendSeq(slices.Clip(current.Revoked), added.All()) {
		// The revocation is new if the old catalog did not have it with the same time.
		if was, _ := before.FindRevocation(r.Kind, r.Name); was.At != r.At {
			log.Info("a revocation was added", "revoked", r.String(), "note", r.Note)
		}
	}
	for _, r := range slices.AppendSeq(slices.Clip(old.Revoked), dropped.All()) {
		// The list also holds records that are not revocations (IsRecord), such as those that bind
		// a CA to a keyspace. Their removal is not logged.
		if _, kept := now.FindRevocation(r.Kind, r.Name); !kept && !certauth.IsRecord(r) {
			log.Info("a revocation was removed, or its certificate has expired", "revoked", r.String(), "note", r.Note)
		}
	}
}
