package catalog

import (
	"fmt"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// Founded returns the cluster's founding mark.
//
// Founders derive the cluster's id, so nodes that all start without their data directories found a
// second cluster under the same id. The mark tells the two apart
// (internal/host/DESIGN.md#the-founding-mark). It is set before any node registers and never
// changes, so all catalogs of one cluster that have a mark agree on it.
func (s *View) Founded() wire.Founding {
	if !s.AnyRegistered() {
		return wire.FoundingUnknown
	}
	if i, found := s.searchGroup(wire.MetadataGroup); found {
		return max(s.Groups[i].Founding, wire.FoundingUnmarked)
	}
	return wire.FoundingUnmarked
}

// validFounding checks that only group 0 has a founding mark, and only at a level that knows it.
func validFounding(s *View) error {
	for i := range s.Groups {
		g := &s.Groups[i]
		if g.Founding != wire.FoundingUnknown && (g.ID != wire.MetadataGroup || s.Level() < level.Version08) {
			return fmt.Errorf("group %d has a founding mark, which only group 0 has, from level 8 on", g.ID)
		}
	}
	return nil
}
