package catalog

import "testing"

// The commands and fields here come after the upgrade to level 3, so 0.1 and 0.2 never meet them.
func TestGoldenAtLevel3(t *testing.T) {
	checkGoldenChanges(
		t,
		"commands-upgraded",
		Upgrade{},
		Upgrade{nodes(1, 300)},
		Trust{1, []Authority{"x", "yz"}},
		Trust{},
		Distrust{1, [][32]byte{{1}}},
		Distrust{},
		SetOpen{1, true},
	)
	s := goldenView()
	s.Format, s.Upgraded, s.Topology.Nodes[0].Upgraded = formatUpgraded, true, true
	s.Groups[0].Access, s.Groups[1].Access = Access{Open: true, Authorities: []Authority{"x"}}, Access{Open: true}
	checkGoldenState(t, "state-upgraded", s)
}
