//go:build integration

package disaster

import (
	"strings"
	"testing"

	"flotilla/catalog"
)

func TestLostSettingAsideIsReported(t *testing.T) {
	viewOf := func(g catalog.Group) *catalog.View {
		v := &catalog.View{}
		v.Groups = []catalog.Group{{}, g}
		return v
	}
	aside := func(name string, until int64) catalog.Group {
		return catalog.Group{ID: 5, Name: name, FormerName: "a", Until: until, Access: catalog.Access{Suspended: true}}
	}
	inUse, kept := catalog.Group{ID: 5, Name: "a"}, aside("a-replaced-5", catalog.Forever)
	for want, c := range map[string]struct{ live, later catalog.Group }{
		"the setting aside of keyspace a": {inUse, kept},
		"the deletion of keyspace a":      {inUse, aside("a-deleted-5", 1)},
		"the end of the expiry":           {aside("a-replaced-5", 1), kept},
	} {
		changes := new(Bucket).lostGroupChanges(viewOf(c.live), viewOf(c.later))
		if len(changes) != 1 || !strings.HasPrefix(changes[0].what, want) {
			t.Errorf("the changes are %v, want %s", changes, want)
		}
	}
}
