package archive

import (
	"bytes"
	"slices"
	"testing"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

func TestAnArchiveWithoutSomeGroups(t *testing.T) {
	all := streams(t)
	first, err := Without(bytes.NewReader(all[0]), []wire.GroupID{0, 1, 4, 99})
	must(t, err)
	var b bytes.Buffer
	w, err := NewWriter(&b, manifest())
	if err == nil {
		_, err = w.Add(first)
	}

	must(t, err)
	next, _ := w.Next()
	if next != 2 || slices.ContainsFunc(w.Catalog().Routing.Shards[:], func(id wire.GroupID) bool { return id != 2 }) {
		t.Fatalf("group %d comes next, and the routes are %v", next, w.Catalog().Routing.Shards)
	}

	_, err = w.Add(bytes.NewReader(all[2]))
	must(t, err)
	if next, more := w.Next(); more {
		t.Errorf("group %d is wanted", next)
	}
	if _, err := Without(bytes.NewReader(all[0]), []wire.GroupID{1, 2}); err == nil {
		t.Error("the keys of kv are routed nowhere")
	}
	if _, err := Without(bytes.NewReader(all[0][:len(all[0])-1]), []wire.GroupID{4}); err == nil {
		t.Error("a catalog that is cut has got new checksums")
	}
}

// Otherwise the keyspace's clients would reach another one that trusts their CA.
func TestAnArchiveRemembersTheNameOfAKeyspaceThatIsLeftOut(t *testing.T) {
	view := cluster()
	view.Upgraded, view.UsesKeyspaces = true, true
	view.Groups[4].Kind, view.Groups[4].Name = catalog.KeyspaceKind, "lost"
	first, err := Without(bytes.NewReader(snapshotOf(t, 0, 20, stateOf(t, view))), []wire.GroupID{4})
	must(t, err)
	w, err := NewWriter(new(bytes.Buffer), manifest())
	must(t, err)
	_, err = w.Add(first)
	must(t, err)
	if _, exists := w.Catalog().Keyspace("lost"); exists || !w.Catalog().HadTenant("lost") {
		t.Errorf("the keyspace exists: %t, and its name is forgotten", exists)
	}
}

func TestBegins(t *testing.T) {
	if b := wholeArchive(t); !Begins(b[:LeadBytes]) || Begins(b[:LeadBytes-1]) || Begins(streams(t)[0]) {
		t.Error("it does not tell an archive from other files")
	}
}
