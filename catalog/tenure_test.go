package catalog

import (
	"slices"
	"strings"
	"testing"

	"flotilla/internal/format/level"
	"flotilla/internal/format/stage"
	"flotilla/raft/wire"
)

// The catalogs of these tests come from atLevel.
var (
	replaceA = Swap{ID: 4, Old: 3, Name: "a", OldName: "a-replaced-3", Until: 200, At: 5000}
	keepA    = SetAside{ID: 3, Name: "a", NewName: "a-replaced-3", Until: Forever, At: 5000}
	deleteA  = SetAside{ID: 3, Name: "a", NewName: "a-deleted-3", Until: 5, At: 5000}
	backUp   = SetBackup{Backup{To: "/backup", Series: 1, KeepSeconds: 60, EverySeconds: 60}}
)

func wantStage(t *testing.T, c *Catalog, id wire.GroupID, want stage.Stage) Group {
	t.Helper()
	g, _ := c.View().FindGroup(id)
	if g.Stage() != want {
		t.Errorf("group %d is %v, want %v", id, g.Stage(), want)
	}
	return g
}

func TestLosingANameNotesTheTenure(t *testing.T) {
	for want, change := range map[stage.Stage]Change{stage.Replaced: replaceA, stage.Kept: keepA, stage.Deleting: deleteA} {
		t.Run(want.String(), func(t *testing.T) {
			c, path := atLevel(t, level.Version09)
			wantOutcomes(t, apply(t, c, 1, backUp, Trust{3, []Authority{"ca"}}), Done, Done)
			before := c.View().Topology.Version
			wantOutcomes(t, apply(t, c, 1, change), Done)

			g := wantStage(t, c, 3, want)
			HasAccess := g.Last.Access.Equal(Access{Authorities: []Authority{"ca"}})
			if g.Last.Order <= before || g.Last.Ended != 5000 || !HasAccess || g.Last.NeedsNoBackup {
				t.Errorf("the tenure is %+v after version %d", g.Last, before)
			}
			wantRoundTrips(t, c, path)
		})
	}
}

func TestTenureNamesOnlyTheNextOwner(t *testing.T) {
	c, _ := atLevel(t, level.Version09)
	next := keyspace("a")
	next.At = 6000
	wantOutcomes(t, apply(t, c, 1, keepA, next, Swap{ID: 4, Old: 5, Name: "a", OldName: "b", Until: 200, At: 7000}),
		Done, Done, Done)

	first, second := wantStage(t, c, 3, stage.Kept).Last, wantStage(t, c, 5, stage.Replaced).Last
	if first.NextIsSuccessor || !second.NextIsSuccessor {
		t.Errorf("only a swap gives the name to a successor: %+v, %+v", first, second)
	}
	if first.Next != 5 || first.NextSince != 6000 || second.Next != 4 || second.NextSince != 7000 || first.Order >= second.Order {
		t.Errorf("the tenures are %+v and %+v", first, second)
	}
}

func TestImmutableKeyspaceGivesItsNameOnlyToItsCopy(t *testing.T) {
	c, path := atLevel(t, level.Version09)
	over := Swap{ID: 4, Old: 3, Name: "a-replaced-3", OldName: "a-replaced-3-deleted-3", Until: 6}
	resumeLive := replaceA
	resumeLive.Resumes = true
	wantOutcomes(t, apply(t, c, 1, resumeLive, keepA, SetSuspended{3, false}, over, SetOpen{3, true}),
		RefusedInvalid, Done, RefusedVersion, RefusedInvalid, Done)

	tenure := wantStage(t, c, 3, stage.Kept).Last
	over.Resumes = true
	wantOutcomes(t, apply(t, c, 1, over), Done)
	immutable, live := wantStage(t, c, 3, stage.Deleting), wantStage(t, c, 4, stage.Live)
	if !live.Access.Equal(Access{Open: true}) || live.Tenant == immutable.Tenant {
		t.Errorf("the copy is %+v", live)
	}
	if immutable.FormerName != "a" || immutable.Last.Order != tenure.Order || immutable.Last.Next != 0 {
		t.Errorf("the tenure of %s has become %+v", immutable.FormerName, immutable.Last)
	}
	wantRoundTrips(t, c, path)
}

func TestEveryDeletionIsCheckedByName(t *testing.T) {
	c, _ := atLevel(t, level.Version09)
	wantOutcomes(t, apply(t, c, 1, backUp, replaceA, deleteA, Discard{ID: 3, Name: "a", Force: true}),
		Done, Done, RefusedVersion, RefusedVersion)

	byOperator := SetAside{ID: 3, Name: "a-replaced-3", NewName: "a-deleted-3", Until: 6}
	byLink := byOperator
	byLink.SparesKept = true
	wantOutcomes(t, apply(t, c, 1, Keep{3}, byLink, byOperator), Done, RefusedVersion, Done)
	if g := wantStage(t, c, 3, stage.Deleting); g.Last.Ended != 5000 || c.View().HadTenant("a-replaced-3") {
		t.Errorf("the tenure is %+v, and the former names are %v", g.Last, c.View().ClusterAccess().Former)
	}
	wantOutcomes(t, apply(t, c, 1, Discard{ID: 4, Name: "a"}, Discard{ID: 4, Name: "a", Force: true}), RefusedVersion, Done)
}

func TestDeletionWithoutABackupCannotBeTakenBack(t *testing.T) {
	c, _ := atLevel(t, level.Version09)
	again := SetAside{ID: 3, Name: "a-deleted-3", NewName: "a-deleted-3", Until: 6}
	wantOutcomes(t, apply(t, c, 1, backUp, deleteA, SetBackup{}), Done, Done, Done)
	if wantStage(t, c, 3, stage.Deleting).Last.NeedsNoBackup {
		t.Error("stopping the backup has ended the wait")
	}
	wantOutcomes(t, apply(t, c, 1, again, Keep{3}), Done, RefusedInvalid)
}

func TestTenuresCountTowardsTheLimitOfTrust(t *testing.T) {
	c, _ := atLevel(t, level.Version09)
	view := *c.View()
	view.Groups = slices.Clone(view.Groups)
	large := Access{Authorities: []Authority{Authority(strings.Repeat("x", MaxTrustBytes*2/3))}}
	view.Groups[3].Access = large
	for _, change := range []Change{keepA, replaceA} {
		after, _, err := view.After(view.Applied+1, []Command{{Index: view.Applied + 1, Data: change.Append(nil)}})
		must(t, err)
		if got := after.trustBytes(); got != large.bytes() || !after.StageOf(3).HasLostName() {
			t.Errorf("after %T, the keyspace is %v, and %d bytes count", change, after.StageOf(3), got)
		}
	}
}

func TestRecoveryKeepsWhatHasLostItsName(t *testing.T) {
	for name, x := range map[string]struct {
		level  Level
		change Change
		want   stage.Stage
	}{
		"replaced":      {level.Version09, replaceA, stage.Kept},
		"deleting":      {level.Version09, deleteA, stage.Kept},
		"below level 9": {level.Version08, replaceA, stage.Replaced},
	} {
		t.Run(name, func(t *testing.T) {
			c, _ := atLevel(t, x.level)
			wantOutcomes(t, apply(t, c, 1, backUp, x.change, Recover{Gone: nodes(2, 3)}), Done, Done, Done)
			wantStage(t, c, 3, x.want)
		})
	}
}

func TestFinalizingMakesAResumedKeyspaceLive(t *testing.T) {
	for want, isResumed := range map[stage.Stage]bool{stage.Live: true, stage.Replaced: false} {
		c, path := atLevel(t, level.Version08)
		apply(t, c, 1, replaceA, SetSuspended{3, !isResumed})
		for id := range wire.NodeID(3) {
			node, _ := c.View().Topology.Find(id + 1)
			apply(t, c, 1, RegisterNode{ID: node.ID, Generation: 5, Addr: node.Addr, Version: MarkVersion("0.9")})
		}
		wantOutcomes(t, apply(t, c, 1, RaiseLevel{To: level.Version09}), Done)

		g := wantStage(t, c, 3, want)
		hasOwnTenant := g.Tenant != c.View().TenantOf(4)
		if g.WasResumed() != isResumed || hasOwnTenant != isResumed || (g.Last.Next == 4) == isResumed {
			t.Errorf("the row is %+v", g)
		}
		wantRoundTrips(t, c, path)
	}
}
