package backup

import (
	"maps"
	"slices"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/format/stage"
)

// Below upgrade level 9, a reader orders the keyspaces of a name by their times, and the catalog
// does not say when one has lost it. So a keyspace that was set aside before the series began must
// get no base, which would pass for the state of the keyspace that has the name.

// isOmitted reports whether g has lost its name, and must get no first base. The exception is a
// deleted keyspace that awaits the backup, whose base is dated back to its deletion (baseOf).
func (s *Shipper) isOmitted(g *catalog.Group) bool {
	if s.recordsTenures() || g.Stage() == stage.Deleting {
		return false
	}
	s.seriesMu.Lock()
	defer s.seriesMu.Unlock()
	return s.replacedEarlier[g.ID]
}

// replacedIn returns the keyspaces that have lost their name in view.
func replacedIn(view *catalog.View) map[flotilla.GroupID]bool {
	replaced := map[flotilla.GroupID]bool{}
	for g := range view.Live() {
		if g.Stage().HasLostName() {
			replaced[g.ID] = true
		}
	}
	return replaced
}

// correctReplacedEarlier takes those keyspaces off replacedEarlier that were in fact replaced
// during the series. It is needed after a restart, which syncSeries mistakes for the beginning of
// the series, so that it lists every replaced keyspace.
//
// The stored positions tell the truth. For example, group 7 was called "shop" until it was
// replaced. If there is a position with the name "shop" for group 7, or for an older group, then
// group 7 still had that name during the series. The present holder of the name proves nothing,
// even with a lower id: a restore may have begun before group 7 was created.
func (s *Shipper) correctReplacedEarlier() {
	_, positions := s.tracker.all()
	maps.DeleteFunc(s.replacedEarlier, func(id flotilla.GroupID, _ bool) bool {
		g, _ := s.host.View().FindGroup(id)
		holder, _ := s.host.View().Keyspace(g.FormerName)
		return slices.ContainsFunc(positions, func(p position) bool {
			return p.Name == g.FormerName && p.Group <= id && p.Group != holder
		})
	})
}
