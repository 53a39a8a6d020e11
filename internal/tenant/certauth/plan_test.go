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
			Binding{home: "a", rank: uint64(rank)},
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
