package carry_test

import (
	"fmt"
	"strings"
	"testing"

	"flotilla/internal/admin/carry"
	"flotilla/internal/format/linkwire"
	"flotilla/internal/format/property"
	"flotilla/internal/format/state"
)

func TestAPathThatStopsFollowingWarnsOfNewLeases(t *testing.T) {
	head := func(s linkwire.State, stamp uint64) *state.Head {
		link := linkwire.Link{State: s, Endpoints: []string{"http://source.invalid"}}
		return &state.Head{Revision: 2, Compacted: -1, Stamp: stamp, Link: string(link.Append(nil))}
	}
	for name, c := range map[string]struct {
		path        property.Path
		saved, live *state.Head
		warns       bool
	}{
		"a copy":                         {property.Copy, head(linkwire.Following, 1), nil, true},
		"a restore after a switch":       {property.OverLive, head(linkwire.Following, 1), head(linkwire.Switched, 1), true},
		"a copy that never had a lease":  {property.Copy, head(linkwire.Following, 0), nil, false},
		"a copy from after a switch":     {property.Copy, head(linkwire.Switched, 1), nil, false},
		"a recovery that keeps the link": {property.FromBackup, head(linkwire.Following, 1), nil, false},
	} {
		o, err := carry.Head(c.path, c.saved, c.live, func(*state.Head) error { return nil })
		if err != nil || strings.Contains(fmt.Sprint(o.Notes), "a TTL of 61 s") != c.warns {
			t.Errorf("%s has the notes %q, %v", name, o.Notes, err)
		}
	}
}
