package dryrun

import (
	"testing"

	"flotilla/catalog"
)

func TestASetAsideCopyIsThePastOfAFreeNameOnly(t *testing.T) {
	v := &catalog.View{Names: []catalog.Keyspace{{Name: "live", Group: 4}}}
	v.Groups = []catalog.Group{
		{},
		{ID: 1, Name: "gone-replaced-1", FormerName: "gone", Until: 1},
		{ID: 2, Name: "gone-replaced-2", FormerName: "gone", Until: 1},
		{ID: 3, Name: "live-replaced-3", FormerName: "live", Until: 1},
		{ID: 4, Name: "live"},
	}
	got := recordedPasts(v)
	if len(got) != 1 || got["gone"].Restore != "flotilla keyspace copy gone-replaced-2 gone" {
		t.Errorf("got %+v", got)
	}
}
