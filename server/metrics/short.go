package metrics

import (
	"slices"
	"sync"

	"flotilla"
	"flotilla/catalog"
)

// shortGroups counts the groups with fewer voters in reach than wanted. It visits the groups only after the catalog or the
// connections have changed.
type shortGroups struct {
	mu      sync.Mutex
	view    *catalog.View
	reached []flotilla.NodeID
	n       int
}

func (s *shortGroups) count(view *catalog.View, reached []flotilla.NodeID) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if view == s.view && slices.Equal(reached, s.reached) {
		return s.n
	}
	s.view, s.reached, s.n = view, reached, 0
	due := view.VotersDue()
	for g := range view.Live() {
		votes := 0
		for _, id := range g.Members.Voters {
			if slices.Contains(reached, id) && !slices.Contains(g.Lost, id) {
				votes++
			}
		}
		if votes < due(g) {
			s.n++
		}
	}
	return s.n
}
