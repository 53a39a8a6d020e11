package flotilla

import (
	"crypto/x509"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/format/level"
	"flotilla/quictransport/pki"
)

// This file has what a node must know of a catalog that it finds below level.Floor at its start.

// toleratesRevoked reports whether a member may take part with the revoked certificate c. Below
// level 6 a cluster can have such a member, and refusing it could cost the quorum. The cluster does
// not rise to the floor until that node has a new certificate.
func toleratesRevoked(v *catalog.View, c *x509.Certificate) bool {
	name, _, err := pki.RightsOf(c)
	return v.Level() < level.Version06 && err == nil && slices.Contains(v.Members(), name.Node)
}

// recordsKinds reports whether every program that can have run on the catalog v has recorded its
// kinds of state machines in the data directory.
func recordsKinds(v *catalog.View) bool { return v.Level() >= level.Version08 }
