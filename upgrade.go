package flotilla

import (
	"context"

	"flotilla/catalog"
)

// serveUpgrade answers upgrade.Service.
func (h *Host) serveUpgrade(ctx context.Context, _ NodeID, _ []byte) ([]byte, error) {
	return nil, h.steward.RequireUpgraded(ctx)
}

// saysUpgraded is steward.Config.Upgraded.
func (h *Host) saysUpgraded(n catalog.Node) bool {
	profile, generation := h.transport.Profile(n.ID)
	return profile.Upgraded && (n.Generation == 0 || n.Generation == generation)
}
