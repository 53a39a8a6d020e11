package certauth

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/quictransport/pki"
)

func TestOnlyTheOldestUnusedBindingsAreDropped(t *testing.T) {
	ca, err := pki.CreateCA("theirs")
	if err != nil {
		t.Fatal(err)
	}

	record := func(id ID, rank int) catalog.Revocation {
		return store(
			&catalog.View{},
			caPrefix+string(id),
			Binding{home: "a", rank: inheritedRank + uint64(rank)},
		)[0].(catalog.Revoke).Revocation
	}
	all := []catalog.Revocation{
		{Kind: catalog.RevokedForeign, Name: strings.Repeat("7", 64)},
		record(IDOf(ca.Certificate), 1),
	}
	for i := range maxUnused + 1 {
		all = append(all, record(hash(fmt.Append(nil, i)), 2+i))
	}

	want := drop(all[2:3])
	slices.SortFunc(all, func(a, b catalog.Revocation) int { return strings.Compare(a.Name, b.Name) })
	var v catalog.View
	v.Groups = []catalog.Group{
		{Access: catalog.Access{Revoked: all}},
		{ID: 1, Name: "a", Access: catalog.Access{Authorities: []catalog.Authority{catalog.Authority(ca.Certificate.Raw)}}},
	}
	if got := BeforeDistrust(&v, &v.Groups[1]); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// A moved binding has a low rank, and an inherited one the same rank at any time.
func TestANewBindingIsNotDroppedWhateverItsRank(t *testing.T) {
	ca, err := pki.CreateCA("theirs")
	if err != nil {
		t.Fatal(err)
	}
	trusting := catalog.Group{ID: 1, Name: "a"}
	trusting.Access.Authorities = []catalog.Authority{catalog.Authority(ca.Certificate.Raw)}
	var before catalog.View
	before.Topology.Version = 1000
	before.Groups = []catalog.Group{{}, trusting}

	moved := Move(&before, "a", ca.Certificate)[0].(catalog.Revoke).Revocation
	movedByVersion05 := moved
	movedByVersion05.At = 0
	for name, newest := range map[string]catalog.Revocation{
		"moved":                moved,
		"moved by version 0.5": movedByVersion05,
		"inherited":            BeforeDistrust(&before, &trusting)[0].(catalog.Revoke).Revocation,
	} {
		all := []catalog.Revocation{newest}
		for i := range uint64(maxUnused) {
			key := caPrefix + string(hash(fmt.Append(nil, i)))
			all = append(all, nextRecord(key, Binding{home: "b", rank: inheritedRank + 1 + i}))
		}
		want := drop(all[1:2])
		slices.SortFunc(all, catalog.Revocation.Compare)

		v := catalog.View{Topology: before.Topology}
		v.Groups = []catalog.Group{{Access: catalog.Access{Revoked: all}}}
		if got := pruneUnused(&v); !slices.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", name, got, want)
		}
	}
}
