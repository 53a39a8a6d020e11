package keyspaces

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"flotilla/catalog"
	"flotilla/client/protocol"
)

func textsOf(list []protocol.KeyspaceEvent) (texts []string) {
	for _, e := range list {
		texts = append(texts, e.Text)
	}
	return texts
}

func TestEventNamesTheSettingsThatHaveChanged(t *testing.T) {
	with := func(w catalog.GroupSettings) *catalog.View {
		return &catalog.View{
			Groups: []catalog.Group{{ID: 1, Name: "a", Settings: w}},
			Names:  []catalog.Keyspace{{Name: "a", Group: 1}},
		}
	}
	was, now := with(catalog.GroupSettings{MaxTxnOps: 9, Replication: 5}), with(catalog.GroupSettings{AuditWrites: true, Replication: 5})
	var e events
	e.recordGroupChange(&now.Groups[0], was, now)
	const want = "settings changed: audit-writes on, max-txn-ops default"
	if list := e.byName["a"]; len(list) != 1 || list[0].Text != want {
		t.Errorf("the events are %+v", list)
	}
}

func TestEventsFollowANameToItsNewGroup(t *testing.T) {
	var e events
	was := &catalog.View{}
	for _, groups := range [][]catalog.Group{
		{{ID: 1, Name: "a"}},
		{{ID: 1, Name: "a", Access: catalog.Access{Open: true}}, {ID: 2, Name: "next"}},
		{{ID: 1, Name: "a-old"}, {ID: 2, Name: "a"}},
		{{ID: 1, Name: "a-old"}, {ID: 2, Deleted: true}},
	} {
		now := &catalog.View{Groups: groups}
		for _, g := range groups {
			if g.Name != "" {
				now.Names = append(now.Names, catalog.Keyspace{Name: g.Name, Group: g.ID})
			}
		}
		slices.SortFunc(now.Names, func(a, b catalog.Keyspace) int { return strings.Compare(a.Name, b.Name) })
		for g := range now.ChangedSince(was) {
			e.recordGroupChange(g, was, now)
		}
		was = now
	}

	for name, want := range map[string][]string{
		"a": {
			"created as group 1",
			"opened to callers without a certificate",
			"replaced: the name now stands for group 2, and no longer for group 1, which is kept as a-old",
			"deleted, with its group 2",
		},
		"a-old": {"group 1 was given this name; it was keyspace a"},
		"next":  {"created as group 2", "its group 2 is now keyspace a"},
	} {
		if diff := cmp.Diff(want, textsOf(e.of(name))); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}

// A first "keyspace follow" deletes the empty keyspace that its copy replaces. After a restore, the
// replaced one expires.
func TestNoEventSaysThatADeletedKeyspaceIsKept(t *testing.T) {
	var e events
	first := &catalog.View{
		Groups: []catalog.Group{{ID: 1, Name: "a"}},
		Names:  []catalog.Keyspace{{Name: "a", Group: 1}},
	}
	replaced := catalog.Group{ID: 1, Name: "a-replaced-1", FormerName: "a", Until: 1, Access: catalog.Access{Suspended: true}}
	swapped := &catalog.View{Groups: []catalog.Group{replaced, {ID: 2, Name: "a"}}}
	e.recordGroupChange(&swapped.Groups[1], first, swapped)
	e.recordGroupChange(&catalog.Group{ID: 1, Deleted: true}, swapped, &catalog.View{})
	got := textsOf(e.of("a"))
	if !slices.Equal(got, []string{"replaced: the name now stands for group 2, and no longer for group 1"}) {
		t.Errorf("%q", got)
	}
}

func TestEventsAreBounded(t *testing.T) {
	var e events
	for i := range 2 * deletedNamesKept {
		e.record("a", "leader", "term %d", i)
		e.record("a", "compacted", "revision %d", i)
		e.record(fmt.Sprint(i), "deleted", "deleted")
		e.recordNameFreed(fmt.Sprint(i), &catalog.View{})
	}
	got := textsOf(e.of("a"))
	if len(e.byName) != deletedNamesKept+1 || len(got) != eventsKept || got[0] != "term 497" ||
		got[eventsKept-1] != "revision 511" {
		t.Errorf("%d names, and %q", len(e.byName), got)
	}
}

func TestAnEventThatSeveralNodesSawIsListedOnce(t *testing.T) {
	type list = []protocol.KeyspaceEvent
	all := mergeRecent([]protocol.KeyspaceHistory{
		{Steps: []protocol.Load{{Reads: 1, SlowestReadUS: 5}}, Events: list{{UnixMS: 1, Text: "opened"}, {UnixMS: 5, Text: "closed"}, {UnixMS: 9, Text: "opened"}}},
		{Steps: []protocol.Load{{Reads: 2, SlowestReadUS: 4}}, Events: list{{UnixMS: 2, Text: "opened"}, {UnixMS: 7, Text: "leads"}, {UnixMS: 1e6, Text: "closed"}}},
	})
	diff := cmp.Diff([]string{"closed", "opened", "leads", "closed", "opened"}, textsOf(all.Events))
	if diff != "" {
		t.Error(diff)
	}
	if all.Steps[0] != (protocol.Load{Reads: 3, SlowestReadUS: 5}) {
		t.Errorf("got %+v", all.Steps[0])
	}
}
