package steward

import (
	"context"

	"flotilla/catalog"
)

// RegisterZone records this node's zone, or that it has none.
func (s *Steward) RegisterZone(ctx context.Context, zone string) error {
	if self, _ := s.cfg.Meta.View().Topology.Find(s.cfg.Self); self.Zone == zone {
		return nil
	}
	return s.Admin().decideAndPropose(ctx, func(*catalog.View) (catalog.Change, error) {
		return catalog.SetZone{ID: s.cfg.Self, Zone: zone}, nil
	})
}
