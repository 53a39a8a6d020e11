package flotilla

import (
	"slices"

	"flotilla/catalog"
)

// keyspaceName returns the name of a group for a line of the log. It is "" if the group is no keyspace, or the catalog is not open yet.
func (h *Host) keyspaceName(id GroupID) string {
	if c := h.naming.Load(); c != nil {
		return c.View().NameOf(id)
	}
	return ""
}

// logTenants logs what has happened to keyspaces and revocations between two states of the catalog. Every node does.
func (h *Host) logTenants(before, now *catalog.View) {
	for g := range now.ChangedSince(before) {
		was, _ := before.FindGroup(g.ID)
		switch {
		case was.Name == "" && g.Name != "":
			h.log.Info("a keyspace was created", "keyspace", g.Name, "group", g.ID)
		case was.Name != "" && g.Deleted:
			h.log.Info("a keyspace was deleted", "keyspace", was.Name, "group", g.ID)
		case was.Name != g.Name:
			h.log.Info("a restore has renamed a keyspace", "keyspace", g.Name, "was", was.Name, "group", g.ID)
		case !was.Access.Suspended && g.Access.Suspended:
			h.log.Info("a keyspace was suspended", "keyspace", g.Name, "group", g.ID)
		case was.Access.Suspended && !g.Access.Suspended:
			h.log.Info("a keyspace was resumed", "keyspace", g.Name, "group", g.ID)
		case !slices.Equal(was.Access.Revoked, g.Access.Revoked):
			h.logRevocations(before, now)
		}
	}
}

func (h *Host) logRevocations(before, now *catalog.View) {
	for _, r := range now.Revocations() {
		if was, _ := before.FindRevocation(r.Kind, r.Name); was.At != r.At {
			h.log.Info("a revocation was added", "revoked", r.String(), "note", r.Note)
		}
	}
	for _, r := range before.Revocations() {
		if _, kept := now.FindRevocation(r.Kind, r.Name); !kept {
			h.log.Info("a revocation was taken back, or its certificate has ended", "revoked", r.String(), "note", r.Note)
		}
	}
}
