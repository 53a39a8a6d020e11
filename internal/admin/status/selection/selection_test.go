package selection

import (
	"fmt"
	"strings"
	"testing"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

func TestASetSurvivesItsEncoding(t *testing.T) {
	for want, set := range map[string]Set{
		"{[] []}":       {},
		"{[a b] [3 9]}": Names("b", "a", strings.Repeat("x", 64), "b").Union(Groups(9, 3)),
	} {
		got, err := Decode(Encoded(With(t.Context(), set)))
		if err != nil || fmt.Sprint(got) != want {
			t.Errorf("got %v, %v; want %s", got, err, want)
		}
	}
	if _, err := Decode([]byte("no record")); err == nil {
		t.Error("anything is read as a selection")
	}
}

func TestTooLargeASetAsksForEverything(t *testing.T) {
	var ids []wire.GroupID
	for id := range wire.GroupID(maxItems + 1) {
		ids = append(ids, id)
	}
	fitting := With(t.Context(), Groups(ids[1:]...))
	if _, err := Decode(Encoded(fitting)); err != nil {
		t.Error(err)
	}
	if Encoded(With(fitting, Groups(ids...))) != nil {
		t.Error("a selection is sent")
	}
}

func TestANameSelectsThoseThatHaveLostIt(t *testing.T) {
	view := &catalog.View{
		Groups: []catalog.Group{
			{ID: 0},
			{ID: 1, Name: "a-replaced-1", FormerName: "a"},
			{ID: 2, Name: "a"},
			{ID: 3, Name: "b-replaced-3", FormerName: "b"},
		},
		Names: []catalog.Keyspace{{Name: "a", Group: 2}},
	}
	if got := Names("a", "missing").In(view).Groups; fmt.Sprint(got) != "[1 2]" {
		t.Errorf("the groups are %v", got)
	}
}
