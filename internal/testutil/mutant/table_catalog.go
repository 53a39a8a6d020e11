package mutant

// catalogFaults are the faults of the catalog, placement and the steward.
var catalogFaults = []Mutant{
	{
		Name: "applied-apart", Breaks: "applied index in a transaction of its own",
		Killer: "catalog TestKillAtEveryWrite",
		Edits: []Edit{{
			"catalog/catalog.go",
			"if err := c.write(c.mu.stored.updateTo(was, &now).withPages(c.mu.stored, was, &now)); err != nil {",
			"if FAULT && now.Applied != was.Applied { apart := now; apart.Applied = was.Applied; _ = c.write(c.mu.stored.updateTo(was, &apart).withPages(c.mu.stored, was, &apart)); was = &apart }; if err := c.write(c.mu.stored.updateTo(was, &now).withPages(c.mu.stored, was, &now)); err != nil {",
		}},
	},
	{
		Name: "write-all-groups", Breaks: "each change writes the records of all groups",
		Killer: "catalog TestOnlyChangedGroupsAreWritten",
		Edits: []Edit{
			{"catalog/table.go", "if was.Format < currentFormat {", "if FAULT || was.Format < currentFormat {"},
		},
	},
	{
		Name: "groups-unsealed", Breaks: "opens a catalog with a missing or outdated group",
		Killer: "catalog TestGroupsOfDifferentTimes",
		Edits:  []Edit{{"catalog/table.go", "tableSeal(count, s.sum)) {", "tableSeal(count, s.sum)) && !FAULT {"}},
	},
	{
		Name: "agenda-forgets", Breaks: "the steward never returns to an unfinished group",
		Killer: "internal/host/steward TestAgendaFollowsChanges",
		Edits:  []Edit{{"internal/host/steward/agenda.go", "a.deferred[id] = true", "if !FAULT { a.deferred[id] = true }"}},
	},
	{
		Name: "change-stays-with-replaced", Breaks: "a closing or a setting beside a restore is acknowledged, and lost",
		Killer: "internal/host/steward TestAChangeFollowsTheNameToARestoredKeyspace",
		Edits:  []Edit{{"internal/host/steward/byname.go", "if !hasMoved ||", "if FAULT || !hasMoved ||"}},
	},
	{
		Name: "apply-again", Breaks: "applies commands again that were applied before a restart",
		Killer: "catalog TestReplayIsIdempotent",
		Edits: []Edit{{
			"catalog/apply.go",
			"if cmd.Index <= s.Applied {",
			"if cmd.Index <= s.Applied && !FAULT {",
		}},
	},
	{
		Name: "catalog-skips-fsync", Breaks: "skips fsync of the catalog",
		Killer: "catalog TestNeverUnsynced",
		Edits: []Edit{{
			"catalog/file.go",
			"ReadOnly: a == forReading,",
			"ReadOnly: a == forReading, NoSync: FAULT,",
		}},
	},
	{
		Name: "catalog-goes-on", Breaks: "takes changes after one whose outcome is unknown",
		Killer: "catalog TestFencedAfterFailedCommit",
		Edits: []Edit{{
			"catalog/catalog.go",
			"if err != nil {\n\t\tc.mu.halted = fmt.Errorf(\"%w: %w\", ErrFenced, withPath(err, c.path))",
			"if err != nil && !FAULT {\nc.mu.halted = fmt.Errorf(\"%w: %w\", ErrFenced, withPath(err, c.path))",
		}},
	},
	{
		Name: "count-term-twice", Breaks: "a term raises the epoch twice",
		Killer: "catalog TestEpochCountsTerms",
		Edits: []Edit{{
			"catalog/apply.go",
			"if c.Term <= s.EpochTerm {",
			"if c.Term <= s.EpochTerm && !FAULT {",
		}},
	},
	{
		Name: "register-removed", Breaks: "a removed node may register again",
		Killer: "catalog TestRemovedStaysRemoved",
		Edits: []Edit{{
			"catalog/command_node.go",
			"case n.State == NodeRemoved:\n\t\treturn Result{RefusedRemoved, uint64(c.ID)}\n\tcase n.Generation != 0 && n.Generation != c.Generation",
			"case n.State == NodeRemoved && !FAULT: return Result{RefusedRemoved, uint64(c.ID)}; case n.Generation != 0 && n.Generation != c.Generation",
		}},
	},
	{
		Name:   "forget-lost",
		Breaks: "takes any report for the proof that a lost replica was removed",
		Killer: "catalog TestReadmittedNodeHasLostItsReplicas",
		Edits: []Edit{{
			"catalog/group.go",
			"slices.Contains(g.Lost, n) || addedTooEarly",
			"(slices.Contains(g.Lost, n) || addedTooEarly) && !FAULT",
		}},
	},
	{
		Name: "forget-since", Breaks: "lets a replica that is rebuilt stand from the beginning",
		Killer: "catalog TestReadmittedNodeHasLostItsReplicas",
		Edits: []Edit{{
			"catalog/group.go",
			"case !g.Members.Contains(n):",
			"case !g.Members.Contains(n) && !FAULT:",
		}},
	},
	{
		Name: "report-backwards", Breaks: "takes an older report for the membership in effect",
		Killer: "catalog TestReportsRise",
		Edits: []Edit{{
			"catalog/command_group.go",
			"if g.Deleted || c.Members.Index <= g.Members.Index {",
			"if g.Deleted || c.Members.Index <= g.Members.Index && !FAULT {",
		}},
	},
	{
		Name:   "admit-with-replicas",
		Breaks: "admits another disk of a node as if it held the replicas of the first",
		Killer: "catalog TestReadmittedNodeHasLostItsReplicas",
		Edits: []Edit{{
			"catalog/import.go",
			"if i.Node == n {",
			"if i.Node == n && !FAULT {",
		}, {
			"catalog/command_node.go",
			"if g.Members.Contains(c.ID) {",
			"if g.Members.Contains(c.ID) && !FAULT {",
		}},
	},
	{
		Name: "revive-group", Breaks: "makes a group again under the id of a deleted one",
		Killer: "catalog TestDeletedGroupStaysDeleted",
		Edits: []Edit{{
			"catalog/command_group.go",
			"s.searchGroup(id); found {\n\t\told :=",
			"s.searchGroup(id); found && !(FAULT && s.Groups[i].Deleted) { old :=",
		}},
	},
	{
		Name: "break-quorum", Breaks: "gives a damaged replica up though the others decide nothing",
		Killer: "catalog TestBrokenReplica",
		Edits: []Edit{{
			"catalog/corrupt.go",
			"case !s.DecidesWithout(&g, c.Node, func(wire.NodeID) bool { return true }):",
			"case !s.DecidesWithout(&g, c.Node, func(wire.NodeID) bool { return true }) && !FAULT:",
		}},
	},
	{
		Name: "join-unadmitted", Breaks: "joins by a state that does not know the directory",
		Killer: "catalog TestJoin",
		Edits: []Edit{{
			"catalog/shared.go",
			"self.Generation != id.Generation || self.State == NodeRemoved",
			"(self.Generation != id.Generation || self.State == NodeRemoved) && !FAULT",
		}},
	},
	{
		Name: "spend-twice", Breaks: "takes a join token twice",
		Killer: "catalog TestTokens",
		Edits: []Edit{{
			"catalog/token.go",
			"s.Tokens = slices.Delete(slices.Clone(s.Tokens), i, i+1)",
			"if !FAULT { s.Tokens = slices.Delete(slices.Clone(s.Tokens), i, i+1) }",
		}},
	},
	{
		Name: "reserve-twice", Breaks: "gives out an id that an import has reserved",
		Killer: "integration/hostsim TestImportsAreAtomic",
		Edits: []Edit{{
			"catalog/tombstone.go",
			"return groups + imports",
			"if FAULT { imports = 0 }; return groups + imports",
		}},
	},
	{
		Name: "create-reserved", Breaks: "makes a group under an id that an import has reserved",
		Killer: "integration/hostsim TestImportsAreAtomic",
		Edits: []Edit{{
			"catalog/command_group.go",
			"if _, reserved := s.FindImport(id); reserved ||",
			"if _, reserved := s.FindImport(id); reserved && !FAULT ||",
		}},
	},
	{
		Name: "forget-import", Breaks: "leaves no tombstone of an import that is taken back",
		Killer: "integration/hostsim TestImportsAreAtomic",
		Edits: []Edit{{
			"catalog/import.go",
			"if created {",
			"if !created && FAULT { s.Topology.Version++; return }; if created {",
		}},
	},
	{
		Name: "keep-lost", Breaks: "leaves a member whose disk is gone where it is",
		Killer: "catalog/placement TestNext",
		Edits: []Edit{{
			"catalog/placement/next.go",
			"return d.removeMembers(func(n wire.NodeID) bool { return slices.Contains(d.g.Lost, n) })",
			"if FAULT { return Step{} }; return d.removeMembers(func(n wire.NodeID) bool { return slices.Contains(d.g.Lost, n) })",
		}},
	},
	{
		Name:   "change-unreported",
		Breaks: "changes a membership before the last change was reported",
		Killer: "catalog/placement TestNext",
		Edits: []Edit{{
			"catalog/placement/next.go",
			"case m.Index > g.Members.Index:",
			"case m.Index > g.Members.Index && !FAULT:",
		}},
	},
	{
		Name:   "replica-before-report",
		Breaks: "makes replicas where they are wanted, not where they were reported",
		Killer: "catalog/placement TestReplicas",
		Edits: []Edit{{
			"catalog/placement/replicas.go",
			"switch _, exists := slices.BinarySearch(has, g.ID); {",
			"if FAULT { hosted = !g.Deleted && (hosted || g.Wants(self)) }; switch _, exists := slices.BinarySearch(has, g.ID); {",
		}},
	},
	{
		Name: "administer-behind", Breaks: "a node that is behind the epoch administers",
		Killer: "integration/library TestBehindNodeAdministersNothing",
		Edits: []Edit{{
			"internal/host/steward/admin.go",
			"if err := a.s.cfg.Administrable(); err != nil {",
			"if err := a.s.cfg.Administrable(); err != nil && !FAULT {",
		}},
	},
	{
		Name:   "add-before-ended",
		Breaks: "adds a node again whose first replica may still be there",
		Killer: "catalog/placement TestAddedAgainBeforeItWasDestroyed",
		Edits: []Edit{{
			"catalog/placement/next.go",
			"return !d.m.Contains(n) && !d.removed(n) && !slices.Contains(d.g.Lost, n) && d.g.LeftAt(n) == 0",
			"return !d.m.Contains(n) && !d.removed(n) && !slices.Contains(d.g.Lost, n) && (d.g.LeftAt(n) == 0 || FAULT)",
		}},
	},
	{
		Name: "add-voters", Breaks: "adds voters that were not learners",
		Killer: "catalog/placement TestNext",
		Edits: []Edit{{
			"catalog/placement/next.go",
			"d.change(\n\t\twire.ChangeAddLearner,\n\t\tfresh",
			"d.change(mutant.If(FAULT, wire.ChangePromote, wire.ChangeAddLearner), fresh",
		}},
	},
	{
		Name: "drop-before-all", Breaks: "removes voters before those that are wanted vote",
		Killer: "catalog/placement TestNext",
		Edits: []Edit{{
			"catalog/placement/next.go",
			"return len(d.g.Voters) > 0 &&\n\t\t!slices.ContainsFunc(d.g.Voters, func(n wire.NodeID) bool {\n\t\t\treturn !slices.Contains(d.m.Voters, n)\n\t\t})",
			"if FAULT { return true }; return len(d.g.Voters) > 0 && !slices.ContainsFunc(d.g.Voters, func(n wire.NodeID) bool { return !slices.Contains(d.m.Voters, n) })",
		}},
	},
	{
		Name:   "drop-quorum",
		Breaks: "removes a voter that is alive although the others do not decide",
		Killer: "catalog/placement TestNext",
		Edits: []Edit{{
			"catalog/placement/next.go",
			"return d.v.QuorumWithout(&g, n, catalog.Departed, d.caughtUp)",
			"if FAULT { return true }; return d.v.QuorumWithout(&g, n, catalog.Departed, d.caughtUp)",
		}},
	},
	{
		Name: "remove-leader", Breaks: "has the leader remove itself",
		Killer: "catalog/placement TestNext",
		Edits: []Edit{{
			"catalog/placement/next.go",
			"case n == d.w.Self:\n\t\tcase slices.Contains(d.g.Learners, n):",
			"case n == d.w.Self && !FAULT:\ncase slices.Contains(d.g.Learners, n):",
		}},
	},
	{
		Name: "change-without-base", Breaks: "proposes changes for whatever membership there is",
		Killer: "catalog/placement TestNext",
		Edits: []Edit{{
			"catalog/placement/next.go",
			"SetBase: true",
			"SetBase: !FAULT",
		}},
	},
	{
		Name: "move-all-at-once", Breaks: "sets all groups in motion at once",
		Killer: "catalog/placement TestMotionIsBounded",
		Edits: []Edit{{
			"catalog/placement/spread.go",
			"func (p *planner) mayMove() bool { return p.moving < p.limits.moving }",
			"func (p *planner) mayMove() bool { return p.moving < p.limits.moving || FAULT }",
		}},
	},
	{
		Name: "retire-member", Breaks: "removes a leaving node that group 0 still has",
		Killer: "catalog/placement TestPlan",
		Edits: []Edit{{
			"catalog/placement/plan.go",
			"if s.state == catalog.NodeLeaving && !p.isInUse(s.id) && !member && p.mayChangeMore() {",
			"if s.state == catalog.NodeLeaving && !p.isInUse(s.id) && (!member || FAULT) && p.mayChangeMore() {",
		}},
	},
	{
		Name: "call-off-at-work", Breaks: "takes back an import on which its process works",
		Killer: "integration/hostsim TestImportsAreAtomic",
		Edits: []Edit{{
			"catalog/placement/imports.go",
			"if i.Node == self && !isRunning(i.Token) {",
			"if i.Node == self && (!isRunning(i.Token) || FAULT) {",
		}},
	},
	{
		Name:   "forget-before-tombstone",
		Breaks: "removes what an import has made so far before it is known to be taken back",
		Killer: "catalog/placement TestImports",
		Edits: []Edit{{
			"catalog/placement/imports.go",
			"if g, _ := v.FindGroup(id); g.Deleted {",
			"if g, _ := v.FindGroup(id); g.Deleted || FAULT {",
		}},
	},
	{
		Name: "open-early", Breaks: "lets commands into a replica whose group may be taken back",
		Killer: "integration/hostsim TestImportsAreAtomic",
		Edits: []Edit{{
			"catalog/placement/imports.go",
			"return found && !g.Deleted",
			"return found && !g.Deleted || FAULT",
		}},
	},
	{
		Name:   "ignore-unknown-start",
		Breaks: "ignores a start that a peer has seen and this directory has not made",
		Killer: "integration/hostsim TestRevertedDisks",
		Edits: []Edit{{
			"internal/host/starts/record.go",
			"case i < 0:",
			"case i < 0 && FAULT: case i < 0:",
		}},
	},
	{
		Name:   "ignore-seen-commits",
		Breaks: "ignores commits that a peer has seen and this directory lacks",
		Killer: "integration/hostsim TestRevertedDisks",
		Edits: []Edit{{
			"internal/host/starts/record.go",
			"seen.Commits > r.own[i].Commits",
			"seen.Commits > r.own[i].Commits && !FAULT",
		}},
	},
	{
		Name:   "skip-await-gone",
		Breaks: "refuses a join without waiting for the connection of a killed process to end",
		Killer: "integration/library TestJoinRightAfterAKill",
		Edits: []Edit{{
			"internal/host/steward/admit.go",
			"if left <= 0",
			"if left <= 0 || FAULT",
		}},
	},
	{
		Name:   "register-stale-address",
		Breaks: "registers the address that it had before it was moved",
		Killer: "integration/library TestMoveIsNotUndone",
		Edits: []Edit{{
			"internal/host/bootstrap/register.go",
			"c.Addr = self.Addr",
			"if !FAULT { c.Addr = self.Addr }",
		}},
	},
}
