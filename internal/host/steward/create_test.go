package steward

import (
	"context"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// An id that cannot work is refused before anything is proposed, and the error says why.
func TestEnsureGroupRefusesUnusableIDs(t *testing.T) {
	s, m := fourNodeSteward(t)
	m.view.Groups[0].Recovery.FirstFree = 1000
	m.view.Spent = 1010
	m.view.Groups = append(m.view.Groups,
		catalog.Group{ID: 1020, Kind: "queue"},
		catalog.Group{ID: 1021, Kind: "queue", Name: "shop"},
		catalog.Group{ID: 1022, Deleted: true},
	)
	m.view.Groups[0].Recovery.Forks = []catalog.Fork{{FirstSkipped: 100, FirstFree: 1000}}
	m.view.Imports = []catalog.Import{{ID: 1023, Kind: "queue"}}

	for _, c := range []struct {
		id   wire.GroupID
		kind string
		code wire.Code
		says string
	}{
		{0, "", wire.CodeBadRequest, "begin at 1"},
		{500, "", wire.CodeConflict, "use ids from 1000 on"},
		{1005, "", wire.CodeConflict, "deleted"}, // its tombstone was swept
		{1020, "", wire.CodeConflict, `the kind "queue"`},
		{1021, "queue", wire.CodeConflict, "the keyspace shop"},
		{1022, "", wire.CodeConflict, "deleted"},
		{1023, "queue", wire.CodeConflict, "an import"},
		{1024, "nokind", wire.CodeBadRequest, "no such machine"},
		{501_010, "", wire.CodeBadRequest, "below 501010"},
		{1<<64 - 1, "", wire.CodeBadRequest, "too high"},
	} {
		err := s.Admin().EnsureGroup(t.Context(), c.id, c.kind, []wire.NodeID{1})
		if err == nil || wire.CodeOf(err) != c.code || !strings.Contains(err.Error(), c.says) {
			t.Errorf("id %d: got %v, want %v with %q", c.id, err, c.code, c.says)
		}
	}
	if m.count() != 0 {
		t.Errorf("%d proposals were made", m.count())
	}
}

// Tombstones above an unused id are not collected, so they must not take all the room.
func TestEnsureGroupAboveAGapLeavesRoom(t *testing.T) {
	s, m := fourNodeSteward(t)
	lowest := m.View().NextGroupID()
	id := wire.GroupID(100_000)
	for range m.view.RoomForGroups() - gapReserve - 1 {
		m.view.Groups = append(m.view.Groups, catalog.Group{ID: id, Deleted: true})
		id++
	}
	if _, err := checkOwnID(m.View(), id, ""); err != nil {
		t.Errorf("the last place above the gap: %v", err)
	}

	m.view.Groups = append(m.view.Groups, catalog.Group{ID: id})
	must(t, s.Admin().EnsureGroup(t.Context(), id, "", nil))
	err := s.Admin().EnsureGroup(t.Context(), id+1, "", []wire.NodeID{1})
	if wire.CodeOf(err) != wire.CodeConflict || !strings.Contains(err.Error(), "use id "+lowest.String()) {
		t.Errorf("one more above the gap: %v", err)
	}
	if _, err := checkOwnID(m.View(), lowest, ""); err != nil {
		t.Errorf("the lowest unused id: %v", err)
	}
}

// staleMeta shows an old catalog until it has caught up.
type staleMeta struct {
	*fakeMeta
	stale *catalog.View
}

func (m *staleMeta) View() *catalog.View {
	if m.stale != nil {
		return m.stale
	}
	return m.fakeMeta.View()
}

func (m *staleMeta) CatchUp(context.Context) error {
	m.stale = nil
	return nil
}

// Group 0 refuses a second creation with other voters. The caller that has lost this race still
// has what it asked for, unless the kinds differ.
func TestEnsureGroupAfterALostRace(t *testing.T) {
	s, m := fourNodeSteward(t)
	before := m.View()
	must(t, s.Admin().EnsureGroup(t.Context(), 77, "queue", []wire.NodeID{1}))

	s.cfg.Meta = &staleMeta{m, before}
	must(t, s.Admin().EnsureGroup(t.Context(), 77, "queue", []wire.NodeID{2}))

	s.cfg.Meta = &staleMeta{m, before}
	err := s.Admin().EnsureGroup(t.Context(), 77, "", []wire.NodeID{1})
	if wire.CodeOf(err) != wire.CodeConflict || !strings.Contains(err.Error(), `the kind "queue"`) {
		t.Errorf("another kind: %v", err)
	}

	g, _ := m.View().FindGroup(77)
	if m.count() != 3 || len(g.Voters) != 1 || g.Voters[0] != 1 {
		t.Errorf("after %d proposals, the group is %+v; want 3, and the first call's voter", m.count(), g)
	}
}

// No id that was accepted before a recovery of group 0 can be used again after it, although the
// survivors never heard of the group.
func TestRecoverySkipsTheHighestOwnID(t *testing.T) {
	s, m := fourNodeSteward(t)
	const highest = ownIDRange - 1
	survivors := *m.View()
	must(t, s.Admin().EnsureGroup(t.Context(), highest, "", []wire.NodeID{1}))

	m.view = survivors
	_, err := m.ProposeMeta(t.Context(), catalog.Recover{Gone: []wire.NodeID{3}}.Append(nil))
	must(t, err)
	err = s.Admin().EnsureGroup(t.Context(), highest, "", []wire.NodeID{1})
	if wire.CodeOf(err) != wire.CodeConflict {
		t.Errorf("after the recovery: %v", err)
	}
	must(t, s.Admin().EnsureGroup(t.Context(), m.View().Recovery().FirstFree, "", []wire.NodeID{1}))
}
