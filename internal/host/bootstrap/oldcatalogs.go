package bootstrap

import (
	"flotilla/catalog"
	"flotilla/internal/format/level"
)

// storesTenantsAndMissing reports whether a saved catalog has the level for tenant ids, and for the
// records of what a restore has left out. The restored catalog begins at the same level.
func storesTenantsAndMissing(saved *catalog.View) bool { return saved.Level() >= level.Version05 }

// ToleratesRevokedMembers reports whether a member may take part with a revoked certificate. Below
// level 6 a cluster can have such a member, and refusing it could cost the quorum. The cluster does
// not rise to the minimum serving level until that node has a new certificate.
func ToleratesRevokedMembers(v *catalog.View) bool { return v.Level() < level.Version06 }

// RecordsKinds reports whether every program that can have run on the catalog v has recorded its
// kinds of state machines in the data directory.
func RecordsKinds(v *catalog.View) bool { return v.Level() >= level.Version08 }
