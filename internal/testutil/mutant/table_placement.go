package mutant

// placementFaults are the faults of placement by zones, dead nodes and load.
var placementFaults = []Mutant{
	{
		Name: "zones-ignored", Breaks: "voters of one zone cost nothing",
		Killer: "catalog/placement TestNoZoneHasAMajority",
		Edits: []Edit{{
			"catalog/placement/members.go",
			"zoneCost += 2",
			"if !FAULT { zoneCost += 2 }",
		}},
	},
	{
		Name: "leader-stays-afar", Breaks: "a leader outside its zones waits for the preferred one",
		Killer: "internal/host/steward TestLeaderReturnsToItsZonesWithoutThePreferredNode",
		Edits: []Edit{{
			"catalog/placement/leaderzones.go",
			"if len(willing) == 0 {",
			"if FAULT || len(willing) == 0 {",
		}},
	},
	{
		Name: "zone-replaced", Breaks: "the nodes of a lost zone are replaced",
		Killer: "catalog/placement TestWhichDeadNodesAreReplaced",
		Edits: []Edit{{
			"catalog/placement/conditions.go",
			"if len(c.Down) < 2 {",
			"if FAULT || len(c.Down) < 2 {",
		}},
	},
	{
		Name: "born-on-the-dead", Breaks: "new groups are placed on nodes that are down",
		Killer: "catalog/placement TestNewGroupsAvoidNodesThatAreDownOrFull",
		Edits: []Edit{{
			"catalog/placement/members.go",
			"boolToInt(s.down), boolToInt(s.full",
			"boolToInt(s.down && !FAULT), boolToInt(s.full",
		}},
	},
	{
		Name: "shifts-forgotten", Breaks: "sleeping groups move back for each move for load",
		Killer: "catalog/placement TestBusyGroupsSpreadAndConverge",
		Edits: []Edit{{
			"catalog/placement/nodetable.go",
			"r.setShifts(c.Shifts)",
			"if !FAULT { r.setShifts(c.Shifts) }",
		}},
	},
	{
		Name: "burst-moves", Breaks: "a burst of requests counts as work",
		Killer: "catalog/placement TestBusyGroupsSpreadAndConverge",
		Edits: []Edit{{
			"catalog/placement/load.go",
			"slices.Sort(r[:])",
			"if FAULT { return Weight{r[0], bytes, r[0] > 0} }; slices.Sort(r[:])",
		}},
	},
	{
		Name: "sleepers-move", Breaks: "sleeping groups move for their size",
		Killer: "catalog/placement TestWhatIsNotWorthAMove",
		Edits: []Edit{{
			"catalog/placement/rebalance.go",
			"g.Busy && 100*weight",
			"(g.Busy || FAULT) && 100*weight",
		}},
	},
	{
		Name: "shed-anywhere", Breaks: "a filling disk sheds to one that then fills",
		Killer: "catalog/placement TestAFillingDiskSheds",
		Edits: []Edit{{
			"catalog/placement/rebalance.go",
			"s.acceptsOptionalMove() &&\n\t\t\ts.hasSpaceFor(g) &&\n\t\t\t(best == nil",
			"s.acceptsOptionalMove() && (s.hasSpaceFor(g) || FAULT) && (best == nil",
		}},
	},
	{
		Name: "relief-crowds", Breaks: "a move for load or space may spoil the spread",
		Killer: "catalog/placement TestAFillingDiskSheds",
		Edits: []Edit{{
			"catalog/placement/spread.go",
			"if !isLearner && !p.keepsZoneSpread(g, from, to) {",
			"if !FAULT && !isLearner && !p.keepsZoneSpread(g, from, to) {",
		}},
	},
	{
		Name: "chance-moves", Breaks: "random differences in few requests move groups",
		Killer: "catalog/placement TestNoiseMovesNothing",
		Edits: []Edit{
			{"catalog/placement/rebalance.go", "float64(high-low) > noise", "(FAULT || float64(high-low) > noise)"},
		},
	},
	{
		Name: "shifts-not-told", Breaks: "the next leader of group 0 undoes the moves for load",
		Killer: "integration/library TestBusyGroupsSpreadOut",
		Edits:  []Edit{{"internal/host/steward/loadpoll.go", "if from != s.cfg.Self {", "if from != s.cfg.Self && !FAULT {"}},
	},
}
