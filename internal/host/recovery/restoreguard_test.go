package recovery

import (
	"slices"
	"testing"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
)

// Groups with high ids of their callers' choice neither hide the deletion of a new keyspace, nor
// pass for one.
func TestOwnIDsDoNotMisleadTheGuardOfAFreeName(t *testing.T) {
	v := &catalog.View{Groups: []catalog.Group{{ID: 0}, {ID: 1}, {ID: 500, Deleted: true}, {ID: 501}}}
	planned := ops.LostState{Named: true, FirstNew: v.NextGroupID()}
	if mayHaveBeenDeleted(v, "prod", new(DeletedNames), planned, nil) {
		t.Error("the order is late although nothing has changed")
	}
	v.Groups = slices.Insert(v.Groups, 2, catalog.Group{ID: 2, Deleted: true})
	if !mayHaveBeenDeleted(v, "prod", new(DeletedNames), planned, nil) {
		t.Error("the deletion of a new group went unnoticed")
	}
}
