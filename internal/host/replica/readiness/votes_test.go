package readiness

import (
	"errors"
	"testing"

	"flotilla/catalog"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

func TestMissingVotes(t *testing.T) {
	voters := func(ids ...wire.NodeID) wire.Membership { return wire.Membership{Voters: ids} }
	all, added := voters(1, 2, 3), []catalog.Since{{Node: 1, Index: 10}}
	keyspace := catalog.Group{Kind: catalog.KeyspaceKind, Members: all}
	for name, c := range map[string]struct {
		group            catalog.Group
		replica          multiraft.GroupStatus
		newHere, missing bool
	}{
		"founder":              {group: catalog.Group{Members: all}},
		"lost":                 {group: catalog.Group{Members: all, Lost: []wire.NodeID{1}}, missing: true},
		"the majority is lost": {group: catalog.Group{Members: all, Lost: []wire.NodeID{1, 2}}, missing: true},
		"another is lost":      {group: catalog.Group{Members: all, Lost: []wire.NodeID{2}}},
		"removed":              {group: catalog.Group{Members: voters(2, 3)}, missing: true},
		"replaces a dead node": {group: catalog.Group{Members: voters(2, 3)}, newHere: true},
		"moves here":           {group: catalog.Group{Members: voters(2, 3, 4)}},
		"replays":              {group: catalog.Group{Members: all, Since: added}, replica: multiraft.GroupStatus{Members: all, Applied: 9}, missing: true},
		"promotion not heard":  {group: catalog.Group{Members: all, Since: added}, replica: multiraft.GroupStatus{Members: voters(2, 3), Applied: 10}, missing: true},
		"votes again":          {group: catalog.Group{Members: all, Since: added}, replica: multiraft.GroupStatus{Members: all, Applied: 12}},
		"damaged":              {group: catalog.Group{Members: all}, replica: multiraft.GroupStatus{Err: snapshotstream.ErrCorrupt}, missing: true},
		"damaged only copy":    {group: catalog.Group{Members: voters(1)}, replica: multiraft.GroupStatus{Err: snapshotstream.ErrCorrupt}},
		"machine failed":       {group: catalog.Group{Members: all, Since: added}, replica: multiraft.GroupStatus{Err: errors.New("panic")}},
		"keyspace may elect":   {group: keyspace, replica: multiraft.GroupStatus{Err: multiraft.ErrNoState, SteadyTicks: 50}, missing: true},
		"keyspace goes on":     {group: keyspace, replica: multiraft.GroupStatus{Err: multiraft.ErrNoState, SteadyTicks: 51, LeftBehind: true}, missing: true},
		"keyspace is lost":     {group: keyspace, replica: multiraft.GroupStatus{Err: multiraft.ErrNoState, SteadyTicks: 51}},
		"keyspace is damaged":  {group: keyspace, replica: multiraft.GroupStatus{Err: snapshotstream.ErrCorrupt, SteadyTicks: 51}},
		"keyspace reopens":     {group: keyspace, replica: multiraft.GroupStatus{Err: multiraft.ErrReopen, SteadyTicks: 50}, missing: true},
		"it reopens for long":  {group: keyspace, replica: multiraft.GroupStatus{Err: multiraft.ErrReopen, SteadyTicks: 51}},
		"group is lost":        {group: catalog.Group{Members: all}, replica: multiraft.GroupStatus{Err: multiraft.ErrNoState, SteadyTicks: 51}},
		"group is damaged":     {group: catalog.Group{Members: all}, replica: multiraft.GroupStatus{Err: snapshotstream.ErrCorrupt, SteadyTicks: 51}, missing: true},
	} {
		c.group.Voters = all.Voters
		var view catalog.View
		view.Identity.NodeID, view.Groups = 1, []catalog.Group{c.group}
		voting := map[wire.GroupID]bool{}
		count := VoteTracker{
			view:          &catalog.View{},
			voting:        voting,
			stoppedTicks:  50,
			noStateSource: func(wire.GroupID) bool { return true },
		}
		missing := count.Update(&view, nil, func(wire.GroupID) (multiraft.GroupStatus, bool) { return c.replica, true }, c.newHere)
		if (len(missing) > 0) != c.missing || voting[0] != (c.missing || c.group.Members.IsVoter(1)) {
			t.Errorf("%s: missing %v, held %v", name, missing, voting)
		}
	}
}

func TestVoteCountFollowsChanges(t *testing.T) {
	view := &catalog.View{Identity: catalog.Identity{NodeID: 1}}
	for id := range wire.GroupID(100) {
		view.Groups = append(view.Groups, catalog.Group{ID: id, Voters: []wire.NodeID{1, 2, 3}}.Founded())
	}

	count := VoteTracker{view: &catalog.View{}, voting: map[wire.GroupID]bool{}}
	for i, c := range []struct {
		changed         []wire.GroupID
		fault           error
		visits, missing int
	}{
		{visits: 100},
		{},
		{[]wire.GroupID{5}, errors.New("not judged yet"), 1, 0},
		{nil, snapshotstream.ErrCorrupt, 1, 1},
		{visits: 1},
		{},
	} {
		visits := 0
		missing := count.Update(view, c.changed, func(wire.GroupID) (multiraft.GroupStatus, bool) {
			visits++
			return multiraft.GroupStatus{Err: c.fault}, true
		}, true)
		if visits != c.visits || len(missing) != c.missing {
			t.Errorf("step %d: %d visits, missing %v", i, visits, missing)
		}
	}

	swept := &catalog.View{Identity: view.Identity, Groups: view.Groups[:10], Spent: 100}
	count.Update(swept, nil, nil, true)
	if len(count.voting) != 10 {
		t.Errorf("%d votes are remembered for 10 groups", len(count.voting))
	}
}
