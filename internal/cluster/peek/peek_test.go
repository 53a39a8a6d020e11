package peek

import (
	"reflect"
	"testing"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

func TestGroupAgreesWithFindGroup(t *testing.T) {
	var v catalog.View
	v.Groups = []catalog.Group{{}, {ID: 1, Name: "a"}, {ID: 3, Deleted: true}, {ID: 6, Name: "b"}}
	for id := range wire.GroupID(8) {
		want, exists := v.FindGroup(id)
		if got, found := Group(&v, id); found != exists || !reflect.DeepEqual(*got, want) {
			t.Errorf("group %d: got %+v, %t", id, got, found)
		}
	}
}
