//go:build integration

package disaster_test

import (
	"strings"
	"testing"

	"flotilla"
	"flotilla/internal/format/level"
)

func TestHostRecoverLeavesKeyspacesToTheCommand(t *testing.T) {
	onSite(t, 3, level.Top, func(t *testing.T, s *site) {
		s.awaitHealthy()
		s.lose(2, 3)
		h := s.Node(1).Host
		_, err := h.Recover(s.ctx, flotilla.Lost{Nodes: []flotilla.NodeID{2, 3}})
		if flotilla.CodeOf(err) != flotilla.CodeUnsafe || !strings.Contains(err.Error(), "`flotilla cluster recover`") {
			t.Errorf("the recovery ends with: %v", err)
		}
		if gone := h.View().Recovery().Gone; len(gone) > 0 {
			t.Errorf("nodes %v are given up", gone)
		}
	})
}
