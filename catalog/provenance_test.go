package catalog

import (
	"slices"
	"testing"

	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

func TestOnlyDataOfUnknownOriginIsUntraced(t *testing.T) {
	c, path := atLevel(t, level.Version11)
	bring := func(name string, p Provenance) {
		id := c.View().NextGroupID()
		begin := BeginImport{Kind: KeyspaceKind, Node: 1, Token: uint64(id), Name: name, Provenance: p}
		wantOutcomes(t, apply(t, c, 1, begin, EndImport{ID: id, Token: uint64(id), Made: true}), Done, Done)
	}
	wantOutcomes(t, apply(t, c, 1, keyspace("created")), Done)
	bring("imported", Provenance{})
	bring("follower", Provenance{Follows: true})
	imported := rowOf(c, "imported").ID
	bring("copy-of-created", c.View().ProvenanceOfCopy(rowOf(c, "created").ID, "copy-of-created"))
	bring("copy-of-imported", c.View().ProvenanceOfCopy(imported, "copy-of-imported"))
	for name, want := range map[string]wire.GroupID{
		"created": 0, "follower": 0, "copy-of-created": 0, "imported": imported, "copy-of-imported": imported,
	} {
		if got := rowOf(c, name).UntracedAt; got != want {
			t.Errorf("%s is untraced at %d, want %d", name, got, want)
		}
	}

	// A backup or an export has the provenance after all keyspaces of that tenant are gone.
	saved := c.View().ProvenanceOfCopy(imported, "restored")
	wantOutcomes(t, apply(t, c, 1, DeleteGroup{ID: imported}), Done)
	bring("restored", saved)
	if g := rowOf(c, "restored"); g.UntracedAt != g.ID || slices.Contains(g.CopyOf, unknownSource) {
		t.Errorf("a restored import is untraced at %d, and has the sources %v", g.UntracedAt, g.CopyOf)
	}
	wantRoundTrips(t, c, path)
}
