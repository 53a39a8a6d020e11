package flotilla

import (
	"errors"
	"testing"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/snapshotstream"
)

func TestMissingVotes(t *testing.T) {
	voters := func(ids ...NodeID) wire.Membership { return wire.Membership{Voters: ids} }
	all, added := voters(1, 2, 3), []catalog.Since{{Node: 1, Index: 10}}
	for name, c := range map[string]struct {
		group            catalog.Group
		replica          GroupStatus
		newHere, missing bool
	}{
		"founder":              {group: catalog.Group{Members: all}},
		"lost":                 {group: catalog.Group{Members: all, Lost: []NodeID{1}}, missing: true},
		"another is lost":      {group: catalog.Group{Members: all, Lost: []NodeID{2}}},
		"taken out":            {group: catalog.Group{Members: voters(2, 3)}, missing: true},
		"replaces a dead node": {group: catalog.Group{Members: voters(2, 3)}, newHere: true},
		"moves here":           {group: catalog.Group{Members: voters(2, 3, 4)}},
		"replays":              {group: catalog.Group{Members: all, Since: added}, replica: GroupStatus{Members: all, Applied: 9}, missing: true},
		"promotion not heard":  {group: catalog.Group{Members: all, Since: added}, replica: GroupStatus{Members: voters(2, 3), Applied: 10}, missing: true},
		"votes again":          {group: catalog.Group{Members: all, Since: added}, replica: GroupStatus{Members: all, Applied: 12}},
		"damaged":              {group: catalog.Group{Members: all}, replica: GroupStatus{Err: snapshotstream.ErrCorrupt}, missing: true},
		"damaged only copy":    {group: catalog.Group{Members: voters(1)}, replica: GroupStatus{Err: snapshotstream.ErrCorrupt}},
		"machine failed":       {group: catalog.Group{Members: all, Since: added}, replica: GroupStatus{Err: errors.New("panic")}},
	} {
		c.group.Voters = all.Voters
		var view catalog.Snapshot
		view.Identity.NodeID, view.Groups = 1, []catalog.Group{c.group}
		missing, held := missingVotes(&view, func(GroupID) (GroupStatus, bool) { return c.replica, true }, func(GroupID) bool { return !c.newHere })
		if (len(missing) > 0) != c.missing || held[0] != (c.missing || c.group.Members.IsVoter(1)) {
			t.Errorf("%s: missing %v, held %v", name, missing, held)
		}
	}
}
