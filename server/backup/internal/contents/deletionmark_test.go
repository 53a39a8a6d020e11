package contents

import (
	"slices"
	"testing"
)

func TestCatalogsThatMayPrecedeADeletion(t *testing.T) {
	for _, c := range []struct {
		marks []int64
		want  []int
	}{
		{[]int64{4}, []int{0}},
		// The newest mark may be late, and no later catalog shows that yet.
		{[]int64{4, 4}, []int{0, 1}},
		{[]int64{4, 4, 4, 4}, []int{2, 3}},
		{[]int64{4, 4, 4, 6, 6, 6, 6}, []int{1, 2, 5, 6}},
	} {
		catalogs := make([]Piece, len(c.marks))
		for i, mark := range c.marks {
			catalogs[i].Revision = mark
		}
		var got []int
		for i := range catalogs {
			if MayPrecedeDeletion(catalogs, i) {
				got = append(got, i)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("with the marks %v: %v, want %v", c.marks, got, c.want)
		}
	}
}
