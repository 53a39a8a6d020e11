package bootstrap

import (
	"testing"

	"flotilla/catalog"
)

func TestRestoredKeyspaceKeepsItsAccess(t *testing.T) {
	want := catalog.Access{Open: true, Authorities: []catalog.Authority{"x"}}
	r := Refounding{Old: &catalog.View{Groups: []catalog.Group{{}, {ID: 1, Name: "a", Access: want}}}}
	if got := r.Groups()[1].Access; !got.Equal(want) {
		t.Errorf("restored as %+v", got)
	}
}

func TestRestoredClusterKeepsItsRevocations(t *testing.T) {
	want := catalog.Access{
		Revoked:      []catalog.Revocation{{Kind: catalog.RevokedSerial, Name: "1"}},
		Former:       []string{"a"},
		RevokedNames: []string{"page"},
	}
	r := Refounding{Old: &catalog.View{Groups: []catalog.Group{{Access: want}}}}
	if got := r.Groups()[0].Access; !got.Equal(want) {
		t.Errorf("restored as %+v", got)
	}
}
